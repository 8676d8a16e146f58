package seeds

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/parley-mesh/parley/internal/net/discover"
)

// ErrSelf is cluster.ErrSelf.
var ErrSelf = errors.New("is this node itself")

const maxKnownSeeds = 2 * MaxSeeds

// Book holds a node's seeds, with the status and the last resolved addresses of each. The zero value is ready for
// concurrent use.
type Book struct {
	mu      sync.Mutex
	seeds   []*Entry
	waiting bool // no seed has answered since the last call of Add
}

type Entry struct {
	Seed
	Implicit bool             // the seed comes from an invitation, not from the node's configuration
	Addrs    []netip.AddrPort // never modified in place
	Tried    time.Time
	Err      error
	Retired  bool // Err is set because the seed's member left gracefully

	resolved    time.Time
	firstAnswer time.Time
	failingFrom time.Time
}

// HasAnswered reports whether the seed has ever admitted this node or been a live member.
func (e *Entry) HasAnswered() bool { return !e.firstAnswer.IsZero() }

func (e *Entry) IsFailing() bool { return e.Err != nil && !errors.Is(e.Err, ErrSelf) }

type Schedule struct {
	Always  bool          // every seed is due
	Routine time.Duration // interval between lookups of a working seed
	Restart time.Duration // a seed is always due for this long after it starts failing
}

func (e *Entry) untilDue(s Schedule) time.Duration {
	interval := s.Routine
	switch {
	case s.Always, e.resolved.IsZero():
		return 0
	case e.ip.IsValid():
		// A literal address cannot change, but is rechecked in case it has become this node's own.
	case e.IsFailing() && time.Since(e.failingFrom) < s.Restart:
		return 0
	case e.Implicit:
		interval *= 10
	case e.IsFailing():
		interval /= 2
	case !e.firstAnswer.IsZero():
		// Resolve more often at first. Nodes that start together appear in DNS one by one, and could otherwise stay
		// in separate clusters.
		interval = min(interval, max(2*time.Second, e.resolved.Sub(e.firstAnswer)/2))
	}
	return max(0, interval-time.Since(e.resolved))
}

// findLocked requires b.mu.
func (b *Book) findLocked(s Seed) *Entry {
	for _, e := range b.seeds {
		if e.Text == s.Text {
			return e
		}
	}
	return nil
}

// Add adds the new seeds, or none if they would exceed the limit. [Book.Waiting] then returns true until a seed
// responds.
func (b *Book) Add(seeds []Seed) error {
	b.mu.Lock()
	defer b.mu.Unlock()
	seeds = slices.DeleteFunc(slices.Clone(seeds), func(s Seed) bool {
		e := b.findLocked(s)
		return e != nil && !e.Implicit
	})
	if total := b.countLocked() + len(seeds); total > maxKnownSeeds {
		return fmt.Errorf("too many seeds: %d, the limit is %d", total, maxKnownSeeds)
	}
	for _, s := range seeds {
		b.keepLocked(s)
		b.waiting = true
	}
	return nil
}

// countLocked requires b.mu.
func (b *Book) countLocked() (count int) {
	for _, e := range b.seeds {
		if !e.Implicit {
			count++
		}
	}
	return count
}

func (b *Book) AddImplicit(s Seed) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.findLocked(s) == nil {
		b.seeds = append(b.seeds, &Entry{Seed: s, Implicit: true})
	}
}

// Keep adds a seed that a join has already tried, unless the book is full.
func (b *Book) Keep(s Seed) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.countLocked() < maxKnownSeeds {
		b.keepLocked(s)
	}
}

// keepLocked requires b.mu.
func (b *Book) keepLocked(s Seed) {
	b.seeds = slices.DeleteFunc(b.seeds, func(e *Entry) bool { return e.Implicit && e.Text == s.Text })
	if b.findLocked(s) == nil {
		b.seeds = append(b.seeds, &Entry{Seed: s})
	}
}

func (b *Book) update(s Seed, f func(*Entry)) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if e := b.findLocked(s); e != nil {
		f(e)
	}
}

func (b *Book) Resolved(s Seed, addrs []netip.AddrPort, err error) {
	b.update(s, func(e *Entry) { e.Addrs, e.resolved = addrs, time.Now() })
	if err != nil {
		b.Failed(s, err)
	}
}

// Answered records that s admitted this node or is a live member.
func (b *Book) Answered(s Seed) {
	b.update(s, func(e *Entry) {
		b.waiting = b.waiting && e.Implicit
		e.Tried, e.Err, e.Retired = time.Now(), nil, false
		if e.firstAnswer.IsZero() {
			e.firstAnswer = e.Tried
		}
	})
}

func (b *Book) Failed(s Seed, err error) {
	b.update(s, func(e *Entry) {
		if e.Err == nil {
			e.failingFrom = time.Now()
		}
		e.Tried, e.Err = time.Now(), err
	})
}

// LedToSelf records that s led to this node, which has peers. An earlier answer from another node still counts.
func (b *Book) LedToSelf(s Seed) {
	b.update(s, func(e *Entry) {
		e.Tried, e.Err = time.Now(), ErrSelf
		if e.HasAnswered() {
			e.Err = nil
		}
	})
}

// SetRetired records whether the member at s left gracefully. The flag is cleared when s responds again.
func (b *Book) SetRetired(s Seed, retired bool) { b.update(s, func(e *Entry) { e.Retired = retired }) }

func (b *Book) Due(s Schedule) (due []Seed) {
	for _, e := range b.Entries() {
		if e.untilDue(s) == 0 {
			due = append(due, e.Seed)
		}
	}
	return due
}

func (b *Book) UntilDue(s Schedule) time.Duration {
	rest := s.Routine
	for _, e := range b.Entries() {
		rest = min(rest, e.untilDue(s))
	}
	return rest
}

// Waiting reports whether seeds other than this node were added, and none has answered since.
func (b *Book) Waiting() bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.waiting && slices.ContainsFunc(b.seeds, func(e *Entry) bool { return !e.Implicit && !errors.Is(e.Err, ErrSelf) })
}

// Others describes the seeds that are not known to be this node. It omits command lines, which may hold secrets.
func (b *Book) Others(withImplicit bool) (texts []string) {
	b.mu.Lock()
	defer b.mu.Unlock()
	for _, e := range b.seeds {
		switch {
		case e.Implicit && !withImplicit, errors.Is(e.Err, ErrSelf):
		case e.Source.Kind == discover.Exec:
			texts = append(texts, "exec:")
		default:
			texts = append(texts, e.Text)
		}
	}
	return texts
}

func (b *Book) Entries() (entries []Entry) {
	b.mu.Lock()
	defer b.mu.Unlock()
	for _, e := range b.seeds {
		entries = append(entries, *e)
	}
	return entries
}

func (b *Book) Explicit() []Entry {
	return slices.DeleteFunc(b.Entries(), func(e Entry) bool { return e.Implicit })
}
