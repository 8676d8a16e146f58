package lww

import "slices"

func (m *Owned) Snapshot() []byte { return m.Diff(nil) }

func (m *Owned) Summary() []byte {
	m.mu.RLock()
	defer m.mu.RUnlock()
	return m.allSumsLocked().summary(keysPerSum)
}

// allSumsLocked returns the hash sums of the entries, with each owner's section added as if it were an entry. The
// summary thus shows which owners differ, but does not need a separate field for each.
func (m *Owned) allSumsLocked() *sums {
	all := &sums{slices.Clone(m.sums.buckets), m.sums.entries}
	for _, s := range m.sections {
		if s.isShared() {
			all.add(s.bucket(), s.hash())
		}
	}
	return all
}

func (m *Owned) Diff(summary []byte) []byte { return whole(m, summary) }

// A slice of an Owned map contains whole buckets, because only a whole bucket shows what an owner has deleted. A slice
// may therefore exceed the requested size.
const (
	maxOwnedSlices = 16           // each slice costs both replicas a full table scan
	minPart        = 5 * partHead // minimum slice bytes per owner, because each slice repeats all part headers
)

func (m *Owned) Slices(summary []byte, size int) (total int, next func() []byte) {
	m.mu.RLock()
	buckets := m.allSumsLocked().differing(summary)
	d := ownedDiff{m.clone(nil), m.draftsLocked(buckets)}
	m.mu.RUnlock()
	if len(d.drafts) == 0 {
		return noSlices()
	}
	total = d.measure(buckets)
	size = max(size, minPart*len(d.drafts))
	sets := buckets.divide(min(1+(total-1)/size, maxOwnedSlices))
	var slice []byte
	return total, func() []byte {
		if len(sets) == 0 {
			return nil
		}
		slice = d.encode(slice[:0], sets[0])
		sets = sets[1:]
		return slice
	}
}

type ownedDiff struct {
	view
	drafts map[uint64]*draft // by section ID
}

type draft struct {
	claim
	exact      bool
	tombstones []entry
	size       int // size of the owner's entries in the most recently measured buckets
	offset     int // where encode writes the next entry
}

func (m *Owned) draftsLocked(buckets bucketSet) map[uint64]*draft {
	drafts := make(map[uint64]*draft)
	for _, s := range m.sections {
		if !s.isShared() || !buckets.has(s.bucket()) {
			continue
		}
		d := &draft{claim: s.claim, exact: s.isComplete()}
		for key, stamp := range s.tombstones {
			if m.table.Get([]byte(key), s.id).Stamp == 0 {
				d.tombstones = append(d.tombstones, entry{Key: []byte(key), Stamp: stamp, Deleted: true})
			}
		}
		drafts[s.id] = d
	}
	return drafts
}

func (d *ownedDiff) visit(buckets bucketSet, f func(*draft, entry)) {
	for _, owner := range d.drafts {
		for _, e := range owner.tombstones {
			if buckets.hasEntry(e) {
				f(owner, e)
			}
		}
	}
	for e := range d.table.From(nil) {
		if owner := d.drafts[e.Owner]; owner != nil && buckets.hasEntry(e) {
			f(owner, e)
		}
	}
}

// measure sets the size of each draft, and returns the encoded length of the slice for the given buckets.
func (d *ownedDiff) measure(buckets bucketSet) int {
	total := len(appendOwnedHead(nil, buckets))
	for _, owner := range d.drafts {
		owner.size = 0
		total += partHead
	}
	d.visit(buckets, func(owner *draft, e entry) {
		owner.size += entrySize(e)
		total += entrySize(e)
	})
	return total
}

// encode appends a slice to b. It lays out a part for each owner, and then fills the parts in place.
func (d *ownedDiff) encode(b []byte, buckets bucketSet) []byte {
	b = appendOwnedHead(slices.Grow(b, d.measure(buckets)), buckets)
	for _, owner := range d.drafts {
		b = appendPartHead(b, owner.claim, owner.exact, owner.size)
		owner.offset = len(b)
		b = b[:len(b)+owner.size]
	}
	d.visit(buckets, func(owner *draft, e entry) {
		owner.offset = len(appendEntry(b[:owner.offset], e))
	})
	return b
}
