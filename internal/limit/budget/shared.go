package budget

import "sync"

// Shared is an account with a lock of its own, for memory that several goroutines take and give back.
// That lock comes after all others.
type Shared struct {
	mu      sync.Mutex
	account Account
}

// Shared returns an empty account as [Budget.Account] does.
func (b *Budget) Shared(limit int) *Shared { return &Shared{account: b.Account(limit)} }

// Take adds bytes to the account, if they fit.
func (s *Shared) Take(bytes int) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.account.Take(bytes)
}

// Force adds bytes that the owner cannot refuse.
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
