package dial

import (
	"cmp"
	"slices"
	"sync"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/wire"
)

const (
	// requestsSeenOfName is how many of each caller's requests are safe from eviction. At RequestRate they span more
	// than requestTime, so eviction never causes a pending request to be rejected as a replay.
	requestsSeenOfName = 320

	// evictionThreshold is the total number of requests at which eviction starts. Until then, old timestamps are not
	// rejected as replays, so a caller's clock can safely go backward.
	evictionThreshold = 1 << 15

	// maxCallers is large enough for a whole fleet to call one leaf, or to relay through one home.
	maxCallers = 1 << 15
)

// requestsSeen detects replays of accepted requests for as long as their timestamps are valid. The zero value is
// ready for concurrent use.
type requestsSeen struct {
	mu     sync.Mutex
	byName map[string]*requestsOfName
	total  int
	pruned time.Time
}

type requestsOfName struct {
	requests []seenRequest
	floor    int64 // highest timestamp of an evicted request; requests at or below it are rejected
}

type seenRequest struct {
	token   wire.Token
	time    int64 // the signed timestamp, in Unix milliseconds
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

// add records a request. It returns false if the request may be a replay or there is no capacity for it.
func (c *requestsSeen) add(request wire.ConnectRequest) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.pruneLocked()
	n := cmp.Or(c.byName[request.From], new(requestsOfName))
	switch {
	case n.mayHave(request):
		return false
	case len(n.requests) >= requestsSeenOfName && c.total >= evictionThreshold:
		// Evict the caller's oldest request. The floor keeps rejecting its replays.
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

// pruneLocked requires c.mu.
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
