// Package wait has the small tools with which a mailbox waits, and counts work in progress.
package wait

import (
	"context"
	"sync"
	"sync/atomic"
)

// Gate counts what is in progress, can be shut, and lets one wait until it is
// empty. To enter and to leave takes one atomic operation each.
type Gate struct {
	state atomic.Int64 // how many are inside, and gateClosed

	mu      sync.Mutex
	emptied chan struct{} // closed when the gate is shut and empty
	closed  bool
}

const gateClosed = 1 << 62

// Enter reports whether the gate was open; then Leave must follow.
func (g *Gate) Enter() bool {
	for {
		s := g.state.Load()
		if s&gateClosed != 0 {
			return false
		}
		if g.state.CompareAndSwap(s, s+1) {
			return true
		}
	}
}

// Leave reports whether nothing is inside any more.
func (g *Gate) Leave() (last bool) {
	s := g.state.Add(-1)
	if s == gateClosed {
		g.Empty()
	}
	return s&^gateClosed == 0
}

// Close makes Enter fail from now on.
func (g *Gate) Close() {
	if g.state.Or(gateClosed) == 0 {
		g.Empty()
	}
}

// CloseIfEmpty shuts the gate if nothing is inside, and reports whether it did.
func (g *Gate) CloseIfEmpty() bool {
	if !g.state.CompareAndSwap(0, gateClosed) {
		return false
	}
	g.Empty()
	return true
}

// IsClosed reports whether the gate is shut.
func (g *Gate) IsClosed() bool { return g.state.Load()&gateClosed != 0 }

// Count returns how many are inside.
func (g *Gate) Count() int { return int(g.state.Load() &^ gateClosed) }

// Empty returns a channel that is closed once the gate is shut and empty. The methods that bring
// this about call it to close the channel.
func (g *Gate) Empty() <-chan struct{} {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.emptied == nil {
		g.emptied = make(chan struct{})
	}
	if !g.closed && g.state.Load() == gateClosed {
		g.closed = true
		close(g.emptied)
	}
	return g.emptied
}

// Wait returns when nothing is inside or ctx has ended, and how many still are.
// The gate must be shut.
func (g *Gate) Wait(ctx context.Context) int {
	select {
	case <-g.Empty():
		return 0
	case <-ctx.Done():
		return g.Count()
	}
}
