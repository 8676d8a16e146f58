package await

import "sync"

// Crew owns goroutines: it starts them until it is dismissed, and waits for all. The zero value is ready to use.
type Crew struct {
	mu        sync.Mutex
	dismissed bool
	wg        sync.WaitGroup
}

// Start runs fn in a goroutine and reports whether the crew still took it.
func (c *Crew) Start(fn func()) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.dismissed {
		return false
	}
	c.wg.Go(fn)
	return true
}

// Enter is Start for work on the caller's goroutine. If it returns true, Leave must follow.
func (c *Crew) Enter() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.dismissed {
		return false
	}
	c.wg.Add(1)
	return true
}

// Leave ends the work of Enter.
func (c *Crew) Leave() { c.wg.Done() }

// Dismiss makes Start and Enter fail from now on.
func (c *Crew) Dismiss() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.dismissed = true
}

// Wait returns when all have ended. The crew must be dismissed.
func (c *Crew) Wait() { c.wg.Wait() }
