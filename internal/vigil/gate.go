// Package vigil holds up the traffic of a node that may have missed a revocation.
package vigil

import (
	"context"
	"sync"
	"sync/atomic"
)

// Gate is shut from the moment that a node may be out of date until it has asked other members. A nil Gate, as
// that of a node without an identity, is always open. The methods are safe for concurrent use, and take no other lock.
type Gate struct {
	opening atomic.Pointer[chan struct{}] // closed when the gate opens; nil while it is open
	shuts   chan struct{}

	mu   sync.Mutex
	mark Mark
}

// Mark counts the calls of Shut.
type Mark uint64

// New returns an open gate.
func New() *Gate { return &Gate{shuts: make(chan struct{}, 1)} }

// IsOpen reports whether traffic may pass now.
func (g *Gate) IsOpen() bool { return g == nil || g.opening.Load() == nil }

// Await returns nil when the gate is open, or the cause of ctx.
func (g *Gate) Await(ctx context.Context) error {
	for !g.IsOpen() {
		opening := g.opening.Load()
		if opening == nil {
			continue
		}
		select {
		case <-*opening:
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
	return nil
}

// Shut holds up traffic, and voids the answers that members have given so far.
func (g *Gate) Shut() {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.mark++
	g.opening.CompareAndSwap(nil, new(make(chan struct{})))
	select {
	case g.shuts <- struct{}{}:
	default:
	}
}

// Shuts has a value after Shut. It is for the one goroutine that opens the gate.
func (g *Gate) Shuts() <-chan struct{} { return g.shuts }

// Mark is taken before members are asked, for Open.
func (g *Gate) Mark() Mark {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.mark
}

// Open lets traffic pass, unless Shut was called after the mark was taken.
func (g *Gate) Open(mark Mark) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if mark != g.mark {
		return
	}
	if opening := g.opening.Swap(nil); opening != nil {
		close(*opening)
	}
}
