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

// Bounds of the keys that are remembered, with their answers.
const (
	keptKeyBytes = 32 << 20
	keyBytes     = 4 << 10 // counted for each beside its answer
)

// Keys knows the messages that came with an idempotency key, by sender's name and key.
type Keys struct {
	mu    sync.Mutex
	known map[senderKey]*Keyed
	bytes int // of all that are known

	running map[senderKey]*Keyed // never evicted; Config.InFlight bounds them for each connection
	byBound map[senderKey]*Keyed // the known and the running ones
}

type senderKey struct{ from, key string }

// Content is what all messages with one key must have in common. Headers and deadlines are not
// part of it, since a retry has its own trace context and time.
type Content struct {
	Kind     codec.Kind
	Accepted bool // its answer means "queued", not "handled"
	Topic    string
	Size     int // of the body
	hash     [sha256.Size]byte
}

// ContentOf returns the content of env.
func ContentOf(env *codec.Envelope) Content {
	return Content{env.Kind, env.Extras.Accept, env.Topic, len(env.Body), sha256.Sum256(env.Body)}
}

// Keyed is the first message with its key, and what became of it.
type Keyed struct {
	senderKey
	bound   senderKey // the key that a repeat has if its caller has got scopes; see protocol.BindKey
	Content Content

	Done   chan struct{} // closed when answer is set
	Answer Answer
	bytes  int       // the mutex of keys guards it and used
	used   time.Time // when it was asked for or answered last
}

// Begin returns the record of the first message with a key, which may still be running.
// mine says that the caller's message, with content c, is the first; Finish must then follow.
func (x *Keys) Begin(from, key string, c Content) (one *Keyed, mine bool) {
	return x.BeginIf(from, key, c, func() bool { return true })
}

// BeginIf is Begin, but records a new key only if admit returns true. It calls admit under the lock of x, so no
// repeat waits for a message that is not admitted.
func (x *Keys) BeginIf(from, key string, c Content, admit func() bool) (one *Keyed, mine bool) {
	k, bound := senderKey{from, key}, senderKey{from, protocol.BindKey(c.Kind.String(), c.Topic, key)}
	x.mu.Lock()
	defer x.mu.Unlock()
	// The bound key comes first, since a message on another topic may have the plain one.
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

// Finish remembers the answer. A message that was not handled does not count.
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

// keepLocked stores the record of a finished message. At the limit it evicts an eighth of the records at once,
// because choosing them takes a sort.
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
