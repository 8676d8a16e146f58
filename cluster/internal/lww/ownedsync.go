package lww

import (
	"cmp"
	"iter"
	"slices"
)

func (m *Owned) Merge(b []byte) error {
	if len(b) == 0 {
		return nil
	}
	parts, err := parseOwned(b)
	if err != nil {
		return err
	}
	return m.mergeParts(parts)
}

// mergeParts adds entries before pruning, so that readers never miss a key that was only overwritten.
func (m *Owned) mergeParts(parts iter.Seq[part]) (err error) {
	unsettled := make(map[*section]part)
	for p := range parts {
		s, due := m.admit(p)
		for _, p := range due {
			err = cmp.Or(m.applyAll(p.list, func(e entry) error { return m.mergeEntryLocked(s, e, p) }), err)
			if !m.settle(s) && len(p.exact) > 0 && p.stamp >= unsettled[s].stamp {
				unsettled[s] = p
			}
		}
	}
	if len(unsettled) > 0 {
		m.prune(unsettled)
	}
	return err
}

// admit records the owner's latest stamp and checksum from p, and decides whether p can be applied yet. It returns the
// owner's entries and the updates to apply now.
func (m *Owned) admit(p part) (s *section, due []part) {
	m.mu.Lock()
	defer m.mu.Unlock()
	s = m.sectionForLocked(p.Owner)
	if s == nil {
		return nil, nil
	}
	if p.stamp > s.stamp {
		if s.isComplete() {
			// This part may have overtaken others, so give them time to arrive before fetching.
			s.fetchAt = m.config.Uptime() + overtakeTime
		}
		s.stamp, s.sum = p.stamp, p.sum
	}
	switch {
	case s.state == present:
		return s, []part{p}
	case m.checkListedLocked(s):
		// The owner was listed since the last Maintain, so the buffered parts are due too.
		return s, append(m.setStateLocked(s, present), p)
	case s.state == awaited:
		// The change arrived before the gossip about its owner.
		m.holdBackLocked(s, p)
	default: // the owner is absent, and the part may be stale when the owner returns
		s.raiseFloor(s.stamp)
		s.fetchAt = 0
	}
	return s, nil
}

func (m *Owned) mergeEntryLocked(s *section, e entry, from part) (err error) {
	if s.state != present { // the owner became absent during the merge
		return nil
	}
	old, rival := m.lookUp(e.Key, s.id)
	if e.Stamp <= old.Stamp {
		return nil
	}
	if old.Stamp != 0 || !e.Deleted && s.mayAdd(e, from) {
		err = m.applyLocked(s, old, e, rival, m.config.MaxMerged)
	}
	if e.Deleted {
		s.addTombstone(e)
	}
	return err
}

func (m *Owned) settle(s *section) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	return s.settle()
}

// prune removes the entries that are missing from the parts' exact buckets, because the owner must have deleted them.
func (m *Owned) prune(parts map[*section]part) {
	stamps := make(map[*section][]uint64) // an owner's stamps are unique, so they identify its entries
	for s, p := range parts {
		var all []uint64
		for e := range entriesOf(p.list) {
			all = append(all, e.Stamp)
		}
		slices.Sort(all)
		stamps[s] = all
	}

	m.mu.Lock()
	defer m.mu.Unlock()
	pruned := make(map[*section]bool)
	m.removeLocked(func(s *section, e entry) bool {
		if p := parts[s]; e.Stamp > p.stamp || !p.exact.hasEntry(e) {
			return false
		}
		_, exists := slices.BinarySearch(stamps[s], e.Stamp)
		if !exists {
			pruned[s] = true
		}
		return !exists
	})
	for s, p := range parts {
		// Raise the floor only if necessary. The part may be one slice of an interrupted fetch, and a higher floor
		// would reject the remaining entries if they come from a lagging peer.
		if pruned[s] || s.hasManyTombstones() {
			s.raiseFloor(p.stamp)
		}
		s.settle()
	}
}
