package netconn

import (
	"context"
	"errors"
	"maps"
	"sync"
	"time"

	"github.com/parley-mesh/parley/internal/await"
)

const (
	// maxDials limits concurrent dials to one node. Further dials wait, because the node's gossip port would drop
	// them.
	maxDials = 64

	// minSlowThreshold is the minimum wait for a group member before another one is dialed in parallel.
	minSlowThreshold = 250 * time.Millisecond

	avoidTime    = 5 * time.Second // how long a member that failed a dial is tried last
	rememberTime = time.Minute     // how long an unused entry is kept
)

// peers holds the dial limits and history of other nodes. The zero value is ready for concurrent use.
type peers struct {
	mu     sync.Mutex
	byName map[string]*peer
	pruned time.Time
}

type peer struct {
	slots   chan struct{} // a semaphore with one token per dial in progress
	dialers int           // dials that hold or wait for a slot
	used    time.Time

	took    time.Duration        // duration of the latest successful dial
	avoided map[string]time.Time // when the node stops being avoided, by listener
}

// useLocked requires p.mu.
func (p *peers) useLocked(node string) *peer {
	now := time.Now()
	if now.Sub(p.pruned) > rememberTime {
		p.pruned = now
		maps.DeleteFunc(p.byName, func(_ string, e *peer) bool { return e.dialers == 0 && now.Sub(e.used) > rememberTime })
	}
	if p.byName == nil {
		p.byName = make(map[string]*peer)
	}
	e := p.byName[node]
	if e == nil {
		e = &peer{slots: make(chan struct{}, maxDials), avoided: make(map[string]time.Time)}
		p.byName[node] = e
	}
	e.used = now
	return e
}

// errUnneeded aborts the dial for a request that has finished or has got another connection.
var errUnneeded = errors.New("the request no longer needs a connection")

// acquireSlot waits until another dial to node may start. It returns errUnneeded if unneeded, which may be nil, is
// closed first.
func (p *peers) acquireSlot(ctx context.Context, node string, unneeded <-chan struct{}) (done func(), _ error) {
	p.mu.Lock()
	e := p.useLocked(node)
	e.dialers++
	p.mu.Unlock()
	leave := func() {
		p.mu.Lock()
		defer p.mu.Unlock()
		e.dialers--
	}
	select {
	case e.slots <- struct{}{}:
	case <-unneeded:
		leave()
		return nil, errUnneeded
	case <-ctx.Done():
		leave()
		return nil, await.Cause(ctx)
	}
	return sync.OnceFunc(func() {
		<-e.slots
		leave()
	}), nil
}

func (p *peers) noteConnected(node string, relayed bool, took, handshake time.Duration) {
	p.mu.Lock()
	defer p.mu.Unlock()
	e := p.useLocked(node)
	e.took = took
	if relayed {
		e.took = 3 * handshake // an estimate that excludes the wait for the direct path
	}
}

func (p *peers) slowThreshold(node string) time.Duration {
	p.mu.Lock()
	defer p.mu.Unlock()
	if e := p.byName[node]; e != nil {
		return max(minSlowThreshold, 2*e.took)
	}
	return minSlowThreshold
}

func (p *peers) avoid(node, listener string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	e := p.useLocked(node)
	maps.DeleteFunc(e.avoided, func(_ string, until time.Time) bool { return e.used.After(until) })
	e.avoided[listener] = e.used.Add(avoidTime)
}

func (p *peers) isAvoided(node, listener string) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	e := p.byName[node]
	return e != nil && time.Now().Before(e.avoided[listener])
}
