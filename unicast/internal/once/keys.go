package once

import (
	"math/bits"
	"sync"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
)

// keptReplyBytes limits the replies that are stored under keys. The first smallAnswer bytes of each reply do not count,
// so a small reply lasts as long as its key.
const keptReplyBytes = 64 << 20

// Keys deduplicates the incoming messages that have an idempotency key. Keys are scoped to the sender's name.
type Keys struct {
	mu sync.Mutex
	keyTable[Original]

	large      [32][]*Keyed // the records with a large reply, indexed by the bit length of its cost, oldest first
	largeBytes int
}

// Keyed is the record of the first message with a given key.
type Keyed = keyEntry[Original]

// Original describes the first message with a given key, and its result.
type Original struct {
	Content   Content
	Answer    Answer
	IsEvicted bool          // only the Status of Answer remains
	isDone    bool          // Answer is set
	waiters   chan struct{} // closed when Answer is set; nil unless a duplicate waits for that
}

// Content holds the properties that must be equal in all messages with the same key. It excludes headers and
// deadlines, because a retry has a different trace context and timeout.
type Content struct {
	Kind     codec.Kind
	Accepted bool // the answer means "queued", not "handled"
	Topic    string
	Size     int // body size in bytes
	hash     digest
}

func ContentOf(env *wirefmt.Envelope) Content {
	return Content{env.Kind, env.Extras.Accept, env.Topic, len(env.Body), digestOf(env.Body)}
}

// Begin returns the record of the first message with the given key, which may still be running. If the key is new,
// Begin records c as its content and returns true, and the caller must call Finish. If the key is new and the limit is
// reached, Begin returns nil.
func (x *Keys) Begin(from, key string, c Content) (one *Keyed, mine bool) {
	ids := idsOf(from, c.Kind, c.Topic, key)
	x.mu.Lock()
	defer x.mu.Unlock()
	x.expire(x.forgetLocked)
	if first := x.find(ids); first != nil {
		return first, false
	}
	if !x.accepts(from) {
		return nil, false
	}
	one = x.add(ids, from)
	one.value.Content = c
	return one, true
}

// Read returns the current state of a record. If its handler is still running, Read also returns a channel that is
// closed when the handler has finished.
func (x *Keys) Read(one *Keyed) (_ Original, running <-chan struct{}) {
	x.mu.Lock()
	defer x.mu.Unlock()
	o := &one.value
	if !o.isDone && o.waiters == nil {
		o.waiters = make(chan struct{})
	}
	return *o, o.waiters
}

// Finish records a copy of the answer to a message. If the message was rejected, its key is forgotten.
func (x *Keys) Finish(one *Keyed, a Answer) {
	a.Body = append([]byte(nil), a.Body...)
	x.mu.Lock()
	defer x.mu.Unlock()
	o := &one.value
	if o.waiters != nil {
		close(o.waiters)
	}
	o.Answer, o.isDone, o.waiters = a, true, nil
	switch a.Status {
	case wirefmt.StatusNoHandler, wirefmt.StatusBusy, wirefmt.StatusClosing:
		// The message was rejected, so a retry may use its key.
		x.remove(one)
	default:
		x.retain(one)
		x.keepReplyLocked(one)
	}
}

// replyCost returns the bytes that an answer adds to largeBytes, and its index in large.
func replyCost(a Answer) (cost, class int) {
	cost = max(len(a.Text)+cap(a.Body)-smallAnswer, 0)
	return cost, bits.Len(uint(cost))
}

// keepReplyLocked accounts for the reply of one. It evicts the largest replies first, so that they displace no smaller
// ones.
func (x *Keys) keepReplyLocked(one *Keyed) {
	if cost, class := replyCost(one.value.Answer); cost > 0 {
		x.large[class] = append(x.large[class], one)
		x.largeBytes += cost
	}
	for class := len(x.large) - 1; x.largeBytes > keptReplyBytes; {
		if len(x.large[class]) == 0 {
			class--
		} else {
			x.evictOldestLocked(class)
		}
	}
}

func (x *Keys) evictOldestLocked(class int) {
	o := &popFront(&x.large[class]).value
	cost, _ := replyCost(o.Answer)
	x.largeBytes -= cost
	o.Answer, o.IsEvicted = Answer{Status: o.Answer.Status}, true
}

func (x *Keys) forgetLocked(one *Keyed) {
	if cost, class := replyCost(one.value.Answer); cost > 0 {
		x.evictOldestLocked(class) // keys expire in order, so this reply is the oldest
	}
	x.remove(one)
}

// Len returns the number of keys.
func (x *Keys) Len() int {
	x.mu.Lock()
	defer x.mu.Unlock()
	x.expire(x.forgetLocked)
	return x.count
}
