package dial

import (
	"cmp"
	"slices"
	"sync"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/wire"
)

const (
	// requestsSeenOfName lasts longer than requestTime at RequestRate.
	// So a request that is still wanted is above its name's floor.
	requestsSeenOfName = 320

	// While all callers together have fewer requests, none gives way. So a caller's clock may be set back.
	evictionThreshold = 1 << 15

	// maxCallers lets a whole fleet call one leaf, or relay through one home.
	maxCallers = 1 << 15
)

// requestsSeen tells copies of accepted requests for as long as they would count as fresh. The zero value is ready for
// concurrent use.
type requestsSeen struct {
	mu     sync.Mutex
	byName map[string]*requestsOfName
	total  int // of their requests
	pruned time.Time
}

// requestsOfName are the latest requests of one caller.
type requestsOfName struct {
	requests []seenRequest
	floor    int64 // the highest time among those that have given way; no request up to it is taken
}

type seenRequest struct {
	token   wire.Token
	time    int64 // as the caller has sealed it, in Unix milliseconds
	arrived time.Time
}

func (n *requestsOfName) mayHave(request wire.ConnectRequest) bool {
	return request.Time.UnixMilli() <= n.floor || slices.ContainsFunc(n.requests, func(c seenRequest) bool { return c.token == request.Token })
}

func (c *requestsSeen) has(request wire.ConnectRequest) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	n := c.byName[request.From]
	return n != nil && n.mayHave(request)
}

// add reports false if the request may be a copy, or there is no room for it.
func (c *requestsSeen) add(request wire.ConnectRequest) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.pruneLocked()
	n := cmp.Or(c.byName[request.From], new(requestsOfName))
	switch {
	case n.mayHave(request):
		return false
	case len(n.requests) >= requestsSeenOfName && c.total >= evictionThreshold:
		// The caller's oldest request gives way. The floor keeps rejecting its copies.
		n.floor = max(n.floor, n.requests[0].time)
		n.requests = n.requests[1:]
		c.total--
	case len(n.requests) == 0 && len(c.byName) >= maxCallers:
		return false
	}
	n.requests = append(n.requests, seenRequest{request.Token, request.Time.UnixMilli(), time.Now()})
	c.total++
	if c.byName == nil {
		c.byName = make(map[string]*requestsOfName)
	}
	c.byName[request.From] = n
	return true
}

// pruneLocked forgets the requests that are stale. c.mu is held.
func (c *requestsSeen) pruneLocked() {
	if time.Since(c.pruned) < time.Minute {
		return
	}
	c.pruned = time.Now()
	for name, n := range c.byName {
		for len(n.requests) > 0 && time.Since(n.requests[0].arrived) > 2*MaxRequestAge {
			n.requests = n.requests[1:]
			c.total--
		}
		if len(n.requests) == 0 {
			delete(c.byName, name)
		}
	}
}
