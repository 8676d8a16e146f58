package dial

import (
	"cmp"
	"slices"
	"sync"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/wire"
)

const (
	// callsSeenOfName lasts longer than callTime at CallRate. So a call that is still wanted is above its name's floor.
	callsSeenOfName = 320

	// While all callers together have fewer calls, none gives way. So a caller's clock may be set back.
	roomyCalls = 1 << 15

	maxCallers = 4096
)

// callsSeen tells copies of accepted calls for as long as they would count as fresh. The zero value is ready for
// concurrent use.
type callsSeen struct {
	mu     sync.Mutex
	byName map[string]*callsOfName
	total  int // of their calls
	pruned time.Time
}

// callsOfName are the latest calls of one caller.
type callsOfName struct {
	calls []seenCall
	floor int64 // the highest time among those that have given way; no call up to it is taken
}

type seenCall struct {
	token   wire.Token
	time    int64 // as the caller has sealed it, in Unix milliseconds
	arrived time.Time
}

func (n *callsOfName) mayHave(call wire.Call) bool {
	return call.Time.UnixMilli() <= n.floor || slices.ContainsFunc(n.calls, func(c seenCall) bool { return c.token == call.Token })
}

func (c *callsSeen) has(call wire.Call) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	n := c.byName[call.From]
	return n != nil && n.mayHave(call)
}

// add reports false if the call may be a copy, or there is no room for it.
func (c *callsSeen) add(call wire.Call) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.prune()
	n := cmp.Or(c.byName[call.From], new(callsOfName))
	switch {
	case n.mayHave(call):
		return false
	case len(n.calls) >= callsSeenOfName && c.total >= roomyCalls:
		// The caller's oldest call gives way. The floor keeps rejecting its copies.
		n.floor = max(n.floor, n.calls[0].time)
		n.calls = n.calls[1:]
		c.total--
	case len(n.calls) == 0 && len(c.byName) >= maxCallers:
		return false
	}
	n.calls = append(n.calls, seenCall{call.Token, call.Time.UnixMilli(), time.Now()})
	c.total++
	if c.byName == nil {
		c.byName = make(map[string]*callsOfName)
	}
	c.byName[call.From] = n
	return true
}

// prune forgets the calls that are stale. c.mu is held.
func (c *callsSeen) prune() {
	if time.Since(c.pruned) < time.Minute {
		return
	}
	c.pruned = time.Now()
	for name, n := range c.byName {
		for len(n.calls) > 0 && time.Since(n.calls[0].arrived) > 2*MaxCallAge {
			n.calls = n.calls[1:]
			c.total--
		}
		if len(n.calls) == 0 {
			delete(c.byName, name)
		}
	}
}
