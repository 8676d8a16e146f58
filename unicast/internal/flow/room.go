package flow

import (
	"slices"
	"sync"
	"time"
)

// Room is the memory for messages that are too large to wait in their stream's window. A message
// claims all of it at once, so claims cannot deadlock. They are granted in order; one that exceeds Max
// is granted when it is alone.
//
// While other claims wait, a message gets the stream timeout for each 64 KiB.
type Room struct {
	Max int // bytes

	mu    sync.Mutex
	taken int
	queue []*Claim // not yet granted, oldest first
}

// Claim is the request of one message for its memory.
type Claim struct {
	size    int
	Granted chan struct{} // closed when it is granted
	since   time.Time     // when it was granted
}

// IsGranted reports whether the message has its memory. c may be nil.
func (c *Claim) IsGranted() bool {
	if c == nil {
		return false
	}
	select {
	case <-c.Granted:
		return true
	default:
		return false
	}
}

// Claim asks for size bytes. Leave must follow.
func (r *Room) Claim(size int) *Claim {
	r.mu.Lock()
	defer r.mu.Unlock()
	c := &Claim{size: size, Granted: make(chan struct{})}
	r.queue = append(r.queue, c)
	r.grantLocked()
	return c
}

// Leave ends a claim, granted or not.
func (r *Room) Leave(c *Claim) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if i := slices.Index(r.queue, c); i >= 0 {
		// The claim was never granted.
		r.queue = slices.Delete(r.queue, i, i+1)
	} else {
		r.taken -= c.size
	}
	r.grantLocked()
}

// grantLocked grants the oldest claims, as far as they fit. mu is held.
func (r *Room) grantLocked() {
	for len(r.queue) > 0 && (r.taken == 0 || r.taken+r.queue[0].size <= r.Max) {
		c := r.queue[0]
		r.queue = slices.Delete(r.queue, 0, 1)
		r.taken += c.size
		c.since = time.Now()
		close(c.Granted)
	}
}

// Overdue reports whether a message arrives too slowly while other claims wait. bytes of it have arrived.
func (r *Room) Overdue(c *Claim, bytes int, timeout time.Duration) bool {
	if !c.IsGranted() || time.Since(c.since) <= timeout*time.Duration(1+bytes/MaxFrame) {
		return false
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	return len(r.queue) > 0
}
