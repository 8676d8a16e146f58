package once

import (
	"cmp"
	"crypto/sha256"
	"maps"
	"sync"
	"time"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/protocol"
)

const (
	keptKeyBytes = 32 << 20 // above this, the largest sender's oldest keys are evicted, so a repeat is handled again
	keyBytes     = 4 << 10  // overhead counted for each key, in addition to its answer
)

// Keys deduplicates the messages that have an idempotency key. Keys are scoped to the sender's name.
type Keys struct {
	mu    sync.Mutex
	known map[senderKey]*Keyed
	bytes int // total size of the records in known

	running map[senderKey]*Keyed // never evicted; Config.InFlight limits their number per connection
	byBound map[senderKey]*Keyed // the records in known and running, indexed by Keyed.bound
}

type senderKey struct{ from, key string }

// Content holds the properties that must be equal in all messages with the same key. It excludes headers and
// deadlines, because a retry has a different trace context and timeout.
type Content struct {
	Kind     codec.Kind
	Accepted bool // the answer means "queued", not "handled"
	Topic    string
	Size     int // body size in bytes
	hash     [sha256.Size]byte
}

func ContentOf(env *codec.Envelope) Content {
	return Content{env.Kind, env.Extras.Accept, env.Topic, len(env.Body), sha256.Sum256(env.Body)}
}

// Keyed is the record of the first message with a given key, and of its result.
type Keyed struct {
	senderKey
	// bound is the key as protocol.BindKey rewrites it for a caller that is restricted by scopes. A duplicate has this
	// key if its caller was restricted after the first attempt.
	bound   senderKey
	Content Content

	Done   chan struct{} // closed when Answer is set
	Answer Answer
	bytes  int       // guarded by Keys.mu
	used   time.Time // when the record was last looked up or answered; guarded by Keys.mu
}

// Begin returns the record of the first message with the given key, which may still be running. If the key is new,
// Begin records c as its content and returns true, and the caller must call Finish.
func (x *Keys) Begin(from, key string, c Content) (one *Keyed, mine bool) {
	return x.BeginIf(from, key, c, func() bool { return true })
}

// BeginIf is like Begin, but records a new key only if admit returns true. It calls admit with x.mu held, so that no
// duplicate can wait for a message that is not admitted.
func (x *Keys) BeginIf(from, key string, c Content, admit func() bool) (one *Keyed, mine bool) {
	k, bound := senderKey{from, key}, senderKey{from, protocol.BindKey(c.Kind.String(), c.Topic, key)}
	x.mu.Lock()
	defer x.mu.Unlock()
	// Look up the bound key first, because a message on another topic may use the plain key.
	if first := cmp.Or(x.running[bound], x.known[bound], x.running[k], x.known[k], x.byBound[k]); first != nil {
		first.used = time.Now()
		return first, false
	}
	if !admit() {
		return nil, false
	}
	one = &Keyed{senderKey: k, bound: bound, Content: c, Done: make(chan struct{}), bytes: keyBytes}
	if x.running == nil {
		x.running, x.byBound = make(map[senderKey]*Keyed), make(map[senderKey]*Keyed)
	}
	x.running[k], x.byBound[bound] = one, one
	return one, true
}

// Finish records the answer to a message. If the message was rejected, its key is forgotten.
func (x *Keys) Finish(one *Keyed, a Answer) {
	x.mu.Lock()
	defer x.mu.Unlock()
	one.Answer = a
	close(one.Done)
	delete(x.running, one.senderKey)
	switch a.Status {
	case codec.StatusNoHandler, codec.StatusBusy, codec.StatusClosing:
		// The message was rejected, so a retry may use its key.
		delete(x.byBound, one.bound)
	default:
		one.bytes += len(a.Text) + cap(a.Body)
		x.keepLocked(one)
	}
}

// keepLocked stores the record of a finished message. Eviction requires a sort, so it is done in batches, down to seven
// eighths of the limit.
func (x *Keys) keepLocked(one *Keyed) {
	if x.known == nil {
		x.known = make(map[senderKey]*Keyed)
	}
	one.used = time.Now()
	x.known[one.senderKey] = one
	x.bytes += one.bytes
	if x.bytes <= keptKeyBytes {
		return
	}
	for _, old := range excess(maps.Values(x.known), keptKeyBytes/8*7, func(one *Keyed) share {
		return share{one.from, one.used, one.bytes}
	}) {
		delete(x.known, old.senderKey)
		delete(x.byBound, old.bound)
		x.bytes -= old.bytes
	}
}
