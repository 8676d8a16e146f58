// Package budget shares one amount of memory among the queues and windows of a node.
//
// Each of them has an [Account]. An account may hold no more than what is still free in the budget, so a
// single one gets at most half, and n that all want more get 1/(n+1) each (the dynamic thresholds of Choudhury
// and Hahne, 1998). A peer that reads nothing therefore never takes the memory of the others.
//
// An empty account is never refused, so every owner makes progress. A refused owner holds something and can
// wait for that to leave: nobody has to wake it on behalf of another. The budget is exceeded by at most one
// item for each account.
package budget

import "sync/atomic"

// step is how much an account reserves ahead, so that small items rarely touch the shared counter.
const step = 32 << 10

// Budget is the memory of a node. All methods may be called concurrently. A nil Budget has no limit.
type Budget struct {
	limit int64
	used  atomic.Int64
	whole *Budget // nil unless this is a part
}

// New returns a Budget of limit bytes.
func New(limit int) *Budget { return &Budget{limit: int64(limit)} }

// Part returns a Budget of limit bytes within b. Its accounts count in both, and share what is free in both.
// So owners of one kind leave the rest of b to the others, however many they are.
func (b *Budget) Part(limit int) *Budget { return &Budget{limit: int64(limit), whole: b} }

func (b *Budget) free() int64 {
	free := b.limit - b.used.Load()
	if b.whole != nil {
		return min(free, b.whole.free())
	}
	return free
}

// Limit returns the size of the budget.
func (b *Budget) Limit() int { return int(b.limit) }

// Used returns the bytes that all accounts have reserved.
func (b *Budget) Used() int { return int(b.used.Load()) }

// Account returns an empty account that holds at most limit bytes; 0: only the budget limits it.
// An account needs no closing once it has given back all that it took.
func (b *Budget) Account(limit int) Account { return Account{budget: b, limit: limit} }

// Account is the memory of one queue or window. Its owner's lock guards it.
type Account struct {
	budget   *Budget
	limit    int
	held     int
	reserved int // in the budget; at least held
}

// Held returns the bytes that were taken and not given back.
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

// Force adds bytes that the owner cannot refuse.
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
