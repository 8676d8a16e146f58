package await

import "sync"

// TaskGroup tracks goroutines so that their owner can wait for them. Once it is closed, it starts no more. The zero
// value is ready to use.
type TaskGroup struct {
	mu     sync.Mutex
	closed bool
	wg     sync.WaitGroup
}

// Start runs fn in a goroutine. It returns false, without running fn, if the group is closed.
func (g *TaskGroup) Start(fn func()) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.closed {
		return false
	}
	g.wg.Go(fn)
	return true
}

// Enter is like Start for work on the caller's goroutine. If it returns true, the caller must call Leave.
func (g *TaskGroup) Enter() bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.closed {
		return false
	}
	g.wg.Add(1)
	return true
}

func (g *TaskGroup) Leave() { g.wg.Done() }

func (g *TaskGroup) Close() {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.closed = true
}

// Wait blocks until all tasks have finished. The group must be closed first.
func (g *TaskGroup) Wait() { g.wg.Wait() }
