package once

import (
	"sync"

	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
)

// SentKeys records which instance may have received each outgoing idempotency key. No other instance could recognize
// a retry.
type SentKeys struct {
	mu sync.Mutex
	keyTable[recipient]
}

type recipient struct {
	node     string
	instance uint64

	calls     int32 // unfinished calls with the key
	addressed int32 // how many of those calls are addressed to the instance
	isReached bool  // a finished call may have been handled
	isRetried bool  // so may another one, since the entry was last retained
}

// A KeyedCall is an unfinished call with an idempotency key. The methods of a nil *KeyedCall do nothing.
type KeyedCall struct {
	keys        *SentKeys
	entry       *keyEntry[recipient]
	isAddressed bool
}

// Begin registers a call of env, whose To is a node or a group. owner is the owner key of a call to a group. Begin
// returns nil if the key is new and the limit is reached. Otherwise, the caller must call Finish.
func (x *SentKeys) Begin(env *wirefmt.Envelope, owner string) *KeyedCall {
	ids := idsOf(env.To+"\x00"+owner, env.Kind, env.Topic, env.Extras.Key)
	x.mu.Lock()
	defer x.mu.Unlock()
	x.expire(x.expireLocked)
	e := x.find(ids)
	if e == nil {
		if !x.accepts(env.To) {
			return nil
		}
		e = x.add(ids, env.To)
	}
	e.value.calls++
	return &KeyedCall{keys: x, entry: e}
}

// Address records the receiver of the call's next attempt. If that changes, the call's earlier attempts must not have
// been delivered. If another call may have delivered the key to a different instance, Address returns the name of that
// instance's node, and the attempt must not be made.
func (c *KeyedCall) Address(node string, instance uint64) (earlier string) {
	if c == nil {
		return ""
	}
	c.keys.mu.Lock()
	defer c.keys.mu.Unlock()
	r := &c.entry.value
	if c.isAddressed {
		r.addressed--
	}
	c.isAddressed = r.node == node && r.instance == instance || r.addressed == 0 && !r.isReached
	if !c.isAddressed {
		return r.node
	}
	r.node, r.instance = node, instance
	r.addressed++
	return ""
}

// Finish records the call's outcome. A key that was never delivered is forgotten.
func (c *KeyedCall) Finish(mayBeHandled bool) {
	if c == nil {
		return
	}
	c.keys.mu.Lock()
	defer c.keys.mu.Unlock()
	r := &c.entry.value
	r.calls--
	if c.isAddressed {
		r.addressed--
	}
	switch isDelivered := c.isAddressed && mayBeHandled; {
	case isDelivered && r.isReached:
		r.isRetried = true
	case isDelivered:
		r.isReached = true
		c.keys.retain(c.entry)
	case r.calls == 0 && !r.isReached:
		c.keys.remove(c.entry)
	}
}

// expireLocked gives a key that was retried another KeyRetention, because the retry may have been the first to arrive.
func (x *SentKeys) expireLocked(e *keyEntry[recipient]) {
	if r := &e.value; r.isRetried || r.calls > 0 {
		r.isRetried = false
		x.retain(e)
	} else {
		x.remove(e)
	}
}

// Len returns the number of keys.
func (x *SentKeys) Len() int {
	x.mu.Lock()
	defer x.mu.Unlock()
	x.expire(x.expireLocked)
	return x.count
}
