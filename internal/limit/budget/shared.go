package budget

import "sync"

// Shared is an Account with its own lock, for memory that several goroutines take and release. That lock is last in
// the lock order.
type Shared struct {
	mu      sync.Mutex
	account Account
}

// Shared is like [Budget.Account], but returns an account that is safe for concurrent use.
func (b *Budget) Shared(limit int) *Shared { return &Shared{account: b.Account(limit)} }

// Take adds bytes to the account, if they fit.
func (s *Shared) Take(bytes int) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.account.Take(bytes)
}

// Force adds bytes to the account even if they do not fit.
func (s *Shared) Force(bytes int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.account.Force(bytes)
}

// Release returns bytes that were taken.
func (s *Shared) Release(bytes int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.account.Release(bytes)
}

// Held returns the bytes in the account.
func (s *Shared) Held() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.account.Held()
}
