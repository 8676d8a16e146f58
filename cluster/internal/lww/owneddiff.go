package lww

import "slices"

// Snapshot implements Replica.
func (m *Owned) Snapshot() []byte { return m.Diff(nil) }

// Summary implements Replica.
func (m *Owned) Summary() []byte {
	m.mu.RLock()
	defer m.mu.RUnlock()
	return m.allSumsLocked().summary(keysPerSum)
}

// allSumsLocked counts each section like an entry. So a summary does not grow with the owners, and still shows which
// of them differ.
func (m *Owned) allSumsLocked() *sums {
	all := &sums{slices.Clone(m.sums.buckets), m.sums.entries}
	for _, s := range m.sections {
		if s.isShared() {
			all.add(s.bucket(), s.hash())
		}
	}
	return all
}

// Diff implements Replica.
func (m *Owned) Diff(summary []byte) []byte { return whole(m, summary) }

// A slice of an Owned has whole buckets, since only those show what an owner has deleted. It may be larger than asked for.
const (
	maxOwnedSlices = 16           // each costs both replicas a pass over the table, which is sorted by key
	minPart        = 5 * partHead // each repeats the heads of all parts
)

// Slices implements Replica.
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

// ownedDiff is an Owned at one moment, as far as a difference needs it.
type ownedDiff struct {
	view
	drafts map[uint64]*draft // by the section's id
}

// draft is what the parts of one owner are made from.
type draft struct {
	claim
	exact      bool
	tombstones []entry
	size       int // of its entries in the buckets that were last measured
	offset     int // at which encode writes its next entry
}

// draftsLocked returns a draft for each section in the buckets.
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

// visit calls f for each tombstone and value in the buckets.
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

// measure sets the sizes of the drafts, and returns the length of the slice for the buckets.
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
