// Package budget shares one amount of memory among the queues and windows of a node.
//
// Each queue or window has an [Account]. An account may hold no more than what is still free in the budget. A single
// account thus gets at most half, and n greedy accounts get 1/(n+1) each (the dynamic thresholds of Choudhury and
// Hahne, 1998). A peer that reads nothing can therefore never take all the memory.
//
// An empty account is never refused, so every queue or window makes progress. A refused one already holds some bytes,
// and can wait for its own items to drain without being woken by another. The budget is exceeded by at most one item
// per account.
package budget

import "sync/atomic"

// step is how much an account reserves ahead, so that small items rarely touch the shared counter.
const step = 32 << 10

// Budget is a node's memory allowance. Its methods are safe for concurrent use. A nil Budget has no limit.
type Budget struct {
	limit int64
	used  atomic.Int64
	whole *Budget // the parent; nil unless this Budget was created by Part
}

func New(limit int) *Budget { return &Budget{limit: int64(limit)} }

// Part returns a sub-budget of limit bytes, which caps the total memory of one kind of queue. Its accounts are charged
// to both budgets, and are limited by what is free in each.
func (b *Budget) Part(limit int) *Budget { return &Budget{limit: int64(limit), whole: b} }

func (b *Budget) free() int64 {
	free := b.limit - b.used.Load()
	if b.whole != nil {
		return min(free, b.whole.free())
	}
	return free
}

func (b *Budget) Limit() int { return int(b.limit) }

// Used returns the bytes that all accounts have reserved.
func (b *Budget) Used() int { return int(b.used.Load()) }

// Account returns an empty account that holds at most limit bytes, or is limited only by the budget if limit is 0. An
// account need not be closed once it has released everything.
func (b *Budget) Account(limit int) Account { return Account{budget: b, limit: limit} }

// Account tracks the memory of one queue or window. Its owner's lock must guard it.
type Account struct {
	budget   *Budget
	limit    int
	held     int
	reserved int // bytes charged to the budget; at least held
}

// Held returns the number of bytes that were taken and not released.
func (a *Account) Held() int { return a.held }

// Fits reports whether Take would succeed now.
func (a *Account) Fits(bytes int) bool {
	total := a.held + bytes
	switch {
	case a.held == 0:
		return true
	case a.limit > 0 && total > a.limit:
		return false
	case total <= a.reserved || a.budget == nil:
		return true
	}
	free := a.budget.free() - int64(total-a.reserved)
	return int64(total) <= free
}

// Take adds bytes to the account, if they fit.
func (a *Account) Take(bytes int) bool {
	if !a.Fits(bytes) {
		return false
	}
	a.Force(bytes)
	return true
}

// Force adds bytes to the account even if they do not fit.
func (a *Account) Force(bytes int) {
	a.held += bytes
	if a.held > a.reserved {
		a.reserve(a.held + min(a.held, step))
	}
}

// Release returns bytes that were taken.
func (a *Account) Release(bytes int) {
	a.held -= bytes
	if a.held == 0 || a.reserved-a.held > 2*step {
		a.reserve(a.held)
	}
}

func (a *Account) reserve(total int) {
	for b := a.budget; b != nil; b = b.whole {
		b.used.Add(int64(total - a.reserved))
	}
	a.reserved = total
}
