package await

import "sync"

// TaskGroup owns goroutines: it starts them until it is closed, and waits for all. The zero value is ready to use.
type TaskGroup struct {
	mu     sync.Mutex
	closed bool
	wg     sync.WaitGroup
}

// Start runs fn in a goroutine and reports whether the group still took it.
func (g *TaskGroup) Start(fn func()) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.closed {
		return false
	}
	g.wg.Go(fn)
	return true
}

// Enter is Start for work on the caller's goroutine. If it returns true, Leave must follow.
func (g *TaskGroup) Enter() bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.closed {
		return false
	}
	g.wg.Add(1)
	return true
}

// Leave ends the work of Enter.
func (g *TaskGroup) Leave() { g.wg.Done() }

// Close makes Start and Enter fail from now on.
func (g *TaskGroup) Close() {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.closed = true
}

// Wait returns when all have ended. The group must be closed.
func (g *TaskGroup) Wait() { g.wg.Wait() }
