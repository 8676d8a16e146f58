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
	// maxDials limits the dials under way to one node. Further ones wait, where its gossip port would drop them.
	maxDials = 64

	// minSlowThreshold is the wait for a near node before another member is tried beside it.
	minSlowThreshold = 250 * time.Millisecond

	avoidTime    = 5 * time.Second // for a member that was passed over
	rememberTime = time.Minute     // for all else
)

// peers is what dials have learnt about other nodes. The zero value is ready for concurrent use.
type peers struct {
	mu     sync.Mutex
	byName map[string]*peer
	pruned time.Time
}

type peer struct {
	slots   chan struct{} // a token for each dial under way
	dialers int           // that have a turn or wait for one
	used    time.Time

	took    time.Duration        // by the latest dial that succeeded
	avoided map[string]time.Time // until when, by listener
}

// useLocked returns the entry of node, and forgets those that are not used any more. p.mu is held.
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

// errUnneeded ends the dial for a request that has ended, or has got another connection.
var errUnneeded = errors.New("the request no longer needs a connection")

// acquireSlot waits until another dial to node may begin.
// It gives up with errUnneeded when unneeded, which may be nil, is closed.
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

// noteConnected records a dial that has succeeded: how long it took, and how long its handshake.
func (p *peers) noteConnected(node string, relayed bool, took, handshake time.Duration) {
	p.mu.Lock()
	defer p.mu.Unlock()
	e := p.useLocked(node)
	e.took = took
	if relayed {
		e.took = 3 * handshake // without the wait for the direct way
	}
}

// slowThreshold returns how long a dial to node may take before it counts as slow.
func (p *peers) slowThreshold(node string) time.Duration {
	p.mu.Lock()
	defer p.mu.Unlock()
	if e := p.byName[node]; e != nil {
		return max(minSlowThreshold, 2*e.took)
	}
	return minSlowThreshold
}

// avoid makes node come last among the members that have listener, for a while.
func (p *peers) avoid(node, listener string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	e := p.useLocked(node)
	maps.DeleteFunc(e.avoided, func(_ string, until time.Time) bool { return e.used.After(until) })
	e.avoided[listener] = e.used.Add(avoidTime)
}

// splitAvoided keeps the order of members.
func (p *peers) splitAvoided(members []string, listener string) (preferred, avoided []string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	now := time.Now()
	for _, member := range members {
		if e := p.byName[member]; e != nil && now.Before(e.avoided[listener]) {
			avoided = append(avoided, member)
		} else {
			preferred = append(preferred, member)
		}
	}
	return preferred, avoided
}
