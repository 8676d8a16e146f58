package lww

import "time"

// ownerState is what the list of members says of an owner.
type ownerState int

const (
	awaited ownerState = iota // not listed yet; its parts wait
	present                   // listed; only then does the map have its entries
	absent                    // no longer listed, or awaited in vain; it may return
)

// section is what an Owned knows of one owner, besides its entries.
type section struct {
	claim        // the latest
	id    uint64 // the Owner of its entries in the table
	name  string // once it has been listed
	state ownerState
	since time.Duration // the uptime at which it got its standing

	held  uint64 // the sum of the hashes of its entries in the table
	count int    // their number

	// floor stands for all tombstones up to that stamp. Below it, only an exact part may add a key.
	floor          uint64
	tombstones     map[string]uint64 // stamps above the floor, by key
	tombstoneBytes int               // their cost
	fetchAt        time.Duration     // the uptime from which an incomplete section needs a fetch

	waiting []part // while it is awaited
}

const (
	// maxTombstoneBytes bounds the bytes of a section's tombstones, each of which counts tombstoneCost more. At a quarter of
	// that, the section needs a fetch. At the bound, its floor rises instead.
	maxTombstoneBytes = 2 << 20
	tombstoneCost     = 48

	// overtakeTime is how long an incomplete section waits for changes that have been overtaken.
	overtakeTime = 5 * time.Second
)

// isComplete reports whether the table has exactly the claimed state.
func (s *section) isComplete() bool { return s.held == s.sum }

// isShared reports whether the section is in summaries and differences. One that has become empty still is: a peer may
// have missed the last deletion.
func (s *section) isShared() bool { return s.state == present && s.stamp != 0 }

// hasManyTombstones reports whether it has so many tombstones that a fetch should replace them.
func (s *section) hasManyTombstones() bool { return s.tombstoneBytes >= maxTombstoneBytes/4 }

func (s *section) bucket() int { return int(s.Instance % bucketCount) }

// hash stands for the section in a summary.
func (s *section) hash() uint64 {
	head := appendPartHead(make([]byte, 0, 128), s.claim, false, 0)
	return entryHash(entry{Key: head, Stamp: s.stamp}) + s.held
}

// mayAdd reports whether e, of which the table has no version, is not known to be deleted or overwritten.
func (s *section) mayAdd(e entry, from part) bool {
	vouched := from.stamp >= s.floor && from.exact.hasEntry(e)
	return e.Stamp > s.tombstones[string(e.Key)] && (e.Stamp > s.floor || vouched)
}

// addTombstone remembers a deletion until the section is complete.
func (s *section) addTombstone(e entry) {
	last, known := s.tombstones[string(e.Key)]
	if e.Stamp <= max(s.floor, last) {
		// The floor or a later tombstone covers the deletion already.
		return
	}
	if s.isComplete() || s.tombstoneBytes >= maxTombstoneBytes {
		// The floor takes the place of the tombstones: none is needed any more, or there is no room for another.
		s.raiseFloor(s.stamp)
		return
	}
	if s.tombstones == nil {
		s.tombstones = make(map[string]uint64)
	}
	s.tombstones[string(e.Key)] = e.Stamp
	if !known {
		s.tombstoneBytes += tombstoneCost + len(e.Key)
	}
	if s.hasManyTombstones() {
		s.fetchAt = 0
	}
}

func (s *section) raiseFloor(floor uint64) {
	s.floor = max(s.floor, floor)
	for key, stamp := range s.tombstones {
		if stamp <= s.floor {
			delete(s.tombstones, key)
			s.tombstoneBytes -= tombstoneCost + len(key)
		}
	}
	if len(s.tombstones) == 0 {
		s.tombstones = nil
	}
}

// settle drops the tombstones if the section is complete, and reports whether it is.
func (s *section) settle() bool {
	if s.isComplete() {
		s.raiseFloor(s.stamp)
	}
	return s.isComplete()
}
