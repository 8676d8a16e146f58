package lww

import "time"

type ownerState int

const (
	awaited ownerState = iota // not listed yet; its parts are buffered
	present                   // listed; the map has the owner's entries only in this state
	absent                    // no longer listed, or never appeared; it may return
)

// section holds an Owned map's state for one owner, apart from the entries themselves.
type section struct {
	claim        // the latest claim
	id    uint64 // the Owner field of this owner's entries in the table
	name  string // set once the owner has been listed
	state ownerState
	since time.Duration // uptime of the last state change

	held  uint64 // sum of the hashes of this owner's entries in the table
	count int    // number of those entries

	// floor replaces old tombstones: an entry stamped at or below it is presumed deleted if its key is not in the
	// table. Only a part with the owner's exact state may add such an entry.
	floor          uint64
	tombstones     map[string]uint64 // stamps above the floor, by key
	tombstoneBytes int               // size of tombstones; see maxTombstoneBytes
	fetchAt        time.Duration     // uptime after which an incomplete section needs a fetch

	waiting []part // parts buffered while the owner is awaited
}

const (
	// maxTombstoneBytes limits a section's tombstones, each of which counts as its key's size plus tombstoneCost. At a
	// quarter of the limit, the section requests a fetch. At the limit, it raises its floor instead of adding a
	// tombstone.
	maxTombstoneBytes = 2 << 20
	tombstoneCost     = 48

	// overtakeTime is how long an incomplete section waits for changes that arrive out of order.
	overtakeTime = 5 * time.Second
)

func (s *section) isComplete() bool { return s.held == s.sum }

// isShared is true even for a section whose keys were all deleted, because a peer may have missed the last deletion.
func (s *section) isShared() bool { return s.state == present && s.stamp != 0 }

func (s *section) hasManyTombstones() bool { return s.tombstoneBytes >= maxTombstoneBytes/4 }

func (s *section) bucket() int { return int(s.Instance % bucketCount) }

func (s *section) hash() uint64 {
	head := appendPartHead(make([]byte, 0, 128), s.claim, false, 0)
	return entryHash(entry{Key: head, Stamp: s.stamp}) + s.held
}

// mayAdd reports whether e, whose key is not in the table, may be added. It returns false if e may have been deleted or
// overwritten since.
func (s *section) mayAdd(e entry, from part) bool {
	vouched := from.stamp >= s.floor && from.exact.hasEntry(e)
	return e.Stamp > s.tombstones[string(e.Key)] && (e.Stamp > s.floor || vouched)
}

// addTombstone remembers a deletion until the section is complete.
func (s *section) addTombstone(e entry) {
	last, known := s.tombstones[string(e.Key)]
	if e.Stamp <= max(s.floor, last) {
		return
	}
	if s.isComplete() || s.tombstoneBytes >= maxTombstoneBytes {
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

func (s *section) settle() bool {
	if s.isComplete() {
		s.raiseFloor(s.stamp)
	}
	return s.isComplete()
}
