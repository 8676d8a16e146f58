package await

import (
	"slices"
	"sync"
	"time"
)

// ByteSemaphore is a FIFO semaphore that limits the memory used by messages. A message larger than the limit is
// admitted when no other message holds any bytes. Sockets use it for received messages, and streams for messages that
// are larger than their window. It is safe for concurrent use.
type ByteSemaphore struct {
	limit int

	mu      sync.Mutex
	used    int
	waiting []*Claim // oldest first
}

// Claim is a request for bytes, for a caller that cannot block in [ByteSemaphore.Acquire].
type Claim struct {
	Granted   chan struct{} // closed when the claim holds its bytes
	GrantedAt time.Time     // set before Granted is closed
	size      int
}

// IsGranted may be called on a nil Claim.
func (c *Claim) IsGranted() bool { return c != nil && IsClosed(c.Granted) }

func NewByteSemaphore(limit int) *ByteSemaphore { return &ByteSemaphore{limit: limit} }

func (s *ByteSemaphore) Limit() int { return s.limit }

func (s *ByteSemaphore) Waiting() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.waiting)
}

// Acquire waits for n bytes. It returns false if a stop channel is closed first.
func (s *ByteSemaphore) Acquire(n int, stop1, stop2 <-chan struct{}) bool {
	if s.TryAcquire(n) {
		return true
	}
	c := s.Claim(n)
	select {
	case <-c.Granted:
		return true
	case <-stop1:
	case <-stop2:
	}
	return !s.withdraw(c)
}

func (s *ByteSemaphore) TryAcquire(n int) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.waiting) == 0 && s.takeLocked(n)
}

// Take takes n bytes immediately, even if that exceeds the limit.
func (s *ByteSemaphore) Take(n int) { s.Release(-n) }

func (s *ByteSemaphore) Release(n int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.used -= n
	s.grantLocked()
}

// Claim requests n bytes without waiting for them. The caller must call ReleaseClaim once.
func (s *ByteSemaphore) Claim(n int) *Claim {
	s.mu.Lock()
	defer s.mu.Unlock()
	c := &Claim{size: n, Granted: make(chan struct{})}
	s.waiting = append(s.waiting, c)
	s.grantLocked()
	return c
}

// ReleaseClaim withdraws a claim that is waiting, or returns the bytes of one that was granted.
func (s *ByteSemaphore) ReleaseClaim(c *Claim) {
	if !s.withdraw(c) {
		s.Release(c.size)
	}
}

func (s *ByteSemaphore) withdraw(c *Claim) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	i := slices.Index(s.waiting, c)
	if i < 0 {
		return false
	}
	s.waiting = slices.Delete(s.waiting, i, i+1)
	s.grantLocked()
	return true
}

func (s *ByteSemaphore) takeLocked(n int) bool {
	if s.used > 0 && s.used+n > s.limit {
		return false
	}
	s.used += n
	return true
}

func (s *ByteSemaphore) grantLocked() {
	for len(s.waiting) > 0 && s.takeLocked(s.waiting[0].size) {
		c := s.waiting[0]
		s.waiting = slices.Delete(s.waiting, 0, 1)
		c.GrantedAt = time.Now()
		close(c.Granted)
	}
}
