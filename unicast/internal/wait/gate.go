// Package wait provides the synchronization helpers with which a Messenger waits for and counts work in progress.
package wait

import (
	"context"
	"sync"
	"sync/atomic"
)

// A Gate is like a sync.WaitGroup that can be closed to new entries. It counts operations in progress, and can be
// waited on until it is empty. Enter and Leave each take one atomic operation.
type Gate struct {
	state atomic.Int64 // the number of operations, plus the gateClosed bit

	mu      sync.Mutex
	emptied chan struct{} // closed when the gate is closed and empty
	closed  bool
}

const gateClosed = 1 << 62

// Enter adds an operation, and returns false if the gate is closed. If it returns true, the caller must call Leave.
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

func (g *Gate) Leave() (last bool) {
	s := g.state.Add(-1)
	if s == gateClosed {
		g.Empty()
	}
	return s&^gateClosed == 0
}

func (g *Gate) Close() {
	if g.state.Or(gateClosed) == 0 {
		g.Empty()
	}
}

func (g *Gate) CloseIfEmpty() bool {
	if !g.state.CompareAndSwap(0, gateClosed) {
		return false
	}
	g.Empty()
	return true
}

func (g *Gate) IsClosed() bool { return g.state.Load()&gateClosed != 0 }

func (g *Gate) Count() int { return int(g.state.Load() &^ gateClosed) }

// Empty returns a channel that is closed once the gate is closed and empty. Calling Empty is what closes the channel,
// so Leave and the Close methods call it too.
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

// Wait blocks until the gate is empty or ctx is done, and returns the number of remaining operations. The gate must
// be closed.
func (g *Gate) Wait(ctx context.Context) int {
	select {
	case <-g.Empty():
		return 0
	case <-ctx.Done():
		return g.Count()
	}
}
