package seeds

import (
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"
)

// ErrSelf is cluster.ErrSelf.
var ErrSelf = errors.New("is this node itself")

// maxKnownSeeds bounds a Book.
const maxKnownSeeds = 2 * MaxSeeds

// Book holds the seeds that a node tries in the background. The zero value is ready for concurrent use.
type Book struct {
	mu      sync.Mutex
	seeds   []*Entry
	answers bool // a seed has answered since the last one was added
}

// Entry is a seed and the result of the latest attempt.
type Entry struct {
	Seed
	due   time.Time // not due before this time, unless no other member is alive
	Tried time.Time
	Err   error
	first time.Time // when it first answered
}

// schedule makes the seed due at the given time. A seed that is no IP address is due earlier at first, after pauses
// that grow by half: nodes that start together appear under a name one by one, and would stay in separate groups.
func (k *Entry) schedule(due time.Time) {
	k.due = due
	if k.ip.IsValid() || k.first.IsZero() {
		return
	}
	if early := time.Now().Add(max(2*time.Second, time.Since(k.first)/2)); early.Before(due) {
		k.due = early
	}
}

// findLocked returns the entry of s, or nil. b.mu is held.
func (b *Book) findLocked(s Seed) *Entry {
	for _, k := range b.seeds {
		if k.Text == s.Text {
			return k
		}
	}
	return nil
}

// Add adds all new seeds or none.
func (b *Book) Add(seeds []Seed) error {
	b.mu.Lock()
	defer b.mu.Unlock()
	seeds = slices.DeleteFunc(slices.Clone(seeds), func(s Seed) bool { return b.findLocked(s) != nil })
	if total := len(b.seeds) + len(seeds); total > maxKnownSeeds {
		return fmt.Errorf("%d seeds are too many, the limit is %d", total, maxKnownSeeds)
	}
	for _, s := range seeds {
		b.seeds, b.answers = append(b.seeds, &Entry{Seed: s}), false
	}
	return nil
}

// Answered records that s admitted this node or is a live member, and is due again by next.
// A new seed is added unless the book is full.
func (b *Book) Answered(s Seed, next time.Time) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.answers = true
	k := b.findLocked(s)
	if k == nil {
		if len(b.seeds) == maxKnownSeeds {
			return
		}
		k = &Entry{Seed: s}
		b.seeds = append(b.seeds, k)
	}
	if k.Tried, k.Err = time.Now(), nil; k.first.IsZero() {
		k.first = k.Tried
	}
	k.schedule(next)
}

// Failed records the error of s, if s is in the book.
func (b *Book) Failed(s Seed, err error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if k := b.findLocked(s); k != nil {
		k.Tried, k.Err = time.Now(), err
	}
}

// RetryFailed makes the seeds whose last attempt failed due at once.
func (b *Book) RetryFailed() {
	b.mu.Lock()
	defer b.mu.Unlock()
	for _, k := range b.seeds {
		// A seed that is this node itself will not start to answer.
		if k.Err != nil && !errors.Is(k.Err, ErrSelf) {
			k.due = time.Time{}
		}
	}
}

// Due returns the seeds that are due, or all if urgent, and makes them due again after pause.
func (b *Book) Due(urgent bool, now time.Time, pause time.Duration) []Seed {
	b.mu.Lock()
	defer b.mu.Unlock()
	var out []Seed
	for _, k := range b.seeds {
		if urgent || !now.Before(k.due) {
			out = append(out, k.Seed)
			k.schedule(now.Add(pause))
		}
	}
	return out
}

// UntilDue returns the time until the first seed is due, or most if that is less.
func (b *Book) UntilDue(most time.Duration) time.Duration {
	b.mu.Lock()
	defer b.mu.Unlock()
	for _, k := range b.seeds {
		most = min(most, max(0, time.Until(k.due)))
	}
	return most
}

// Waiting reports whether there are seeds other than this node, and none has answered yet.
func (b *Book) Waiting() bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	return !b.answers && slices.ContainsFunc(b.seeds, func(k *Entry) bool { return !errors.Is(k.Err, ErrSelf) })
}

// Entries returns a copy of the book.
func (b *Book) Entries() (entries []Entry) {
	b.mu.Lock()
	defer b.mu.Unlock()
	for _, k := range b.seeds {
		entries = append(entries, *k)
	}
	return entries
}
