package share

import (
	"cmp"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/wire"
)

const (
	// lateTime is how long a change may take to reach the other nodes after it has reached this one. This node does not
	// report the change's sequence number to peers until then.
	lateTime = time.Second

	// A ledger keeps the sequence numbers of the maxGone most recently departed origins, since a partition can hide
	// their changes indefinitely. It reports only the newer half of those origins, so that no node reports one that its
	// peers have forgotten.
	maxGone = 256

	// A departed origin is reported like a live one for freshTime after its last change arrived. After that, each tally
	// includes at most goneShown such origins.
	freshTime = time.Minute
	goneShown = 4

	// maxHoles limits the ranges in progress.beyond. Ranges that are dropped count as lost.
	maxHoles = 32
)

// ledger records which changes a state includes, as sequence numbers per origin (the instance that made the change). It
// distinguishes a delayed change from a lost one.
type ledger struct {
	mu      sync.Mutex
	origins map[uint64]*progress
}

type progress struct {
	have   uint64         // the state has all numbers up to this one
	moved  time.Time      // when the last in-order change arrived, here or at the peer that it was fetched from
	grown  time.Time      // when the have field last increased
	flowed time.Time      // like grown, but ignoring fetches
	beyond []wire.Numbers // received ranges after a gap, in order

	settled   uint64 // the value that the have field had at least lateTime ago
	settling  uint64 // the next value of settled
	settlesAt time.Time
}

// add records changes that were made locally or received by broadcast.
func (l *ledger) add(origin uint64, numbers wire.Numbers) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if p := l.ofLocked(origin); p.advance(numbers) {
		p.moved = time.Now()
		p.flowed = p.moved
	}
}

// ofLocked returns an origin's progress. If the ledger is full, a new origin's progress is not stored. l.mu is held.
func (l *ledger) ofLocked(origin uint64) *progress {
	if p := l.origins[origin]; p != nil {
		return p
	}
	if l.origins == nil {
		l.origins = make(map[uint64]*progress)
	}
	p := &progress{moved: time.Now()}
	if len(l.origins) < wire.MaxCounts {
		l.origins[origin] = p
	}
	return p
}

func (p *progress) advance(numbers wire.Numbers) bool {
	before := p.have
	p.settle()
	p.insert(numbers)
	if first := p.beyond[0]; first.From <= p.have {
		p.have = max(p.have, first.To)
		p.beyond = p.beyond[1:]
	}
	p.beyond = p.beyond[max(0, len(p.beyond)-maxHoles):]
	if p.have == before {
		return false
	}
	p.grown = time.Now()
	return true
}

func (p *progress) insert(numbers wire.Numbers) {
	p.beyond = append(p.beyond, numbers)
	slices.SortFunc(p.beyond, func(a, b wire.Numbers) int { return cmp.Compare(a.From, b.From) })
	joined := p.beyond[:1]
	for _, next := range p.beyond[1:] {
		if last := &joined[len(joined)-1]; next.From <= last.To {
			last.To = max(last.To, next.To)
		} else {
			joined = append(joined, next)
		}
	}
	p.beyond = joined
}

func (p *progress) settle() {
	for p.settled < p.have && !time.Now().Before(p.settlesAt) {
		p.settled = p.settling
		p.settling, p.settlesAt = p.have, p.moved.Add(lateTime)
	}
}

// adopt records the sequence numbers that a fetched state includes. Tallies report them without waiting for lateTime,
// since other nodes are likely to have missed the same changes.
func (l *ledger) adopt(counts []wire.Count) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, c := range counts {
		if p := l.ofLocked(c.Origin); p.advance(wire.Numbers{To: c.Number}) {
			p.moved = time.Now().Add(-c.Age)
			p.settled, p.settling = c.Number, c.Number
		}
	}
}

// reportImmediately makes tallies include an origin's changes without waiting for lateTime, because none of them is
// in transit.
func (l *ledger) reportImmediately(origin uint64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	p := l.ofLocked(origin)
	p.settled, p.settling = p.have, p.have
}

// hasLost reports whether a peer's counts show that this state has lost changes. Missing changes count as lost once
// nothing has arrived in order from their origin for lateTime.
func (l *ledger) hasLost(theirs []wire.Count) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return slices.ContainsFunc(theirs, func(c wire.Count) bool {
		p := l.origins[c.Origin]
		if p == nil {
			// A full ledger could not record the origin after a fetch, and would fetch forever.
			return c.Number > 0 && len(l.origins) < wire.MaxCounts
		}
		return c.Number > p.have && time.Since(p.flowed) >= lateTime
	})
}

func (l *ledger) all() (counts []wire.Count) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for origin, p := range l.origins {
		if p.have > 0 {
			counts = append(counts, wire.Count{Origin: origin, Number: p.have, Age: time.Since(p.moved)})
		}
	}
	return counts
}

// maxShown is the number of counts that fit in a packet alongside a tally's header and a digest.
const maxShown = wire.MaxDigests - 2

// sample returns a sample of the counts that all peers should have reached by now.
func (l *ledger) sample(isLive func(origin uint64) bool) (counts []wire.Count) {
	l.mu.Lock()
	defer l.mu.Unlock()
	fresh, gone := l.divideLocked(isLive)
	var stale []uint64
	for _, origin := range gone {
		if time.Since(l.origins[origin].grown) < freshTime {
			fresh = append(fresh, origin)
		} else {
			stale = append(stale, origin)
		}
	}
	stale = l.pickLocked(stale, goneShown)
	for _, origin := range append(l.pickLocked(fresh, maxShown-len(stale)), stale...) {
		p := l.origins[origin]
		if p.settle(); p.settled > 0 {
			counts = append(counts, wire.Count{Origin: origin, Number: p.settled})
		}
	}
	return counts
}

func (l *ledger) divideLocked(isLive func(origin uint64) bool) (live, gone []uint64) {
	for origin := range l.origins {
		if isLive(origin) {
			live = append(live, origin)
		} else {
			gone = append(gone, origin)
		}
	}
	slices.SortFunc(gone, func(a, b uint64) int { return l.origins[b].moved.Compare(l.origins[a].moved) })
	for _, origin := range gone[min(len(gone), maxGone):] {
		delete(l.origins, origin)
	}
	return live, gone[:min(len(gone), maxGone/2)]
}

// pickLocked returns up to count origins. Half are the most recently updated, and half are random.
func (l *ledger) pickLocked(origins []uint64, count int) []uint64 {
	if len(origins) <= count {
		return origins
	}
	slices.SortStableFunc(origins, func(a, b uint64) int { return l.origins[b].grown.Compare(l.origins[a].grown) })
	rest := origins[count/2:]
	rand.Shuffle(len(rest), func(i, j int) { rest[i], rest[j] = rest[j], rest[i] })
	return origins[:count]
}

// orphans returns the counts of self and of departed origins, because no live origin can supply those changes once self
// has left. It returns only as many as fit in a packet.
func (l *ledger) orphans(self uint64, isLive func(origin uint64) bool) (counts []wire.Count) {
	l.mu.Lock()
	defer l.mu.Unlock()
	_, gone := l.divideLocked(func(origin uint64) bool { return origin == self || isLive(origin) })
	for _, origin := range append(l.pickLocked(gone, maxShown-1), self) {
		if p := l.origins[origin]; p != nil && p.have > 0 {
			counts = append(counts, wire.Count{Origin: origin, Number: p.have})
		}
	}
	return counts
}

func (l *ledger) includes(counts []wire.Count) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return !slices.ContainsFunc(counts, func(c wire.Count) bool {
		p := l.origins[c.Origin]
		return p == nil || p.have < c.Number
	})
}
