// Package wait has the small tools with which a mailbox waits, and counts work in progress.
package wait

import "sync"

// Crew owns goroutines: it starts them until it is dismissed, and waits for all.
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

// Dismiss makes Start fail from now on.
func (c *Crew) Dismiss() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.dismissed = true
}

// Wait returns when all have ended. The crew must be dismissed.
func (c *Crew) Wait() { c.wg.Wait() }
