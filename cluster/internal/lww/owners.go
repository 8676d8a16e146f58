package lww

import (
	"bytes"
	"cmp"
	"slices"
	"time"
)

const (
	// Changes are faster than gossip. So the parts of an unknown owner wait for awaitTime, up to maxWaiting bytes for
	// all owners. Each part counts waitingCost more. What has not waited is fetched once its owner is listed.
	awaitTime   = 30 * time.Second
	maxWaiting  = 1 << 20
	waitingCost = 128

	// The floor of an absent owner is kept for absentTime, and for maxUnlisted owners.
	absentTime  = 24 * time.Hour
	maxUnlisted = 1024

	// maxSections bounds the owners between two calls of Tend. The parts of further unlisted ones are ignored.
	maxSections = 16 * maxUnlisted
)

// sectionForLocked returns the section that takes an owner's parts, or nil if none does.
func (m *Owned) sectionForLocked(owner Owner) *section {
	old := m.sections[owner.Instance]
	switch {
	case old == m.own:
		if old.stamp == 0 { // a peer still has an earlier opening, and no write has told it of this one
			m.needs.Change = m.claimEmptyLocked()
		}
		return nil
	case old == nil:
		if _, listed := m.roster(owner.Instance); !listed && len(m.sections) >= maxSections {
			return nil
		}
	case owner.Opening < old.Opening:
		// Late parts from before the owner closed the map and shared it again.
		return nil
	case owner.Opening == old.Opening:
		return old
	default:
		// The owner has shared the map anew, which ends its earlier keys.
		m.becomeAbsentLocked(old)
	}
	m.lastID++
	s := &section{claim: claim{Owner: owner}, id: m.lastID, state: awaited, since: m.config.Uptime()}
	m.sections[owner.Instance] = s
	return s
}

// checkListedLocked reports whether a section's owner is listed, and notes its name.
func (m *Owned) checkListedLocked(s *section) bool {
	name, listed := m.roster(s.Instance)
	if listed {
		s.name = name
	}
	return listed
}

// holdBackLocked keeps a part until its owner is listed, if there is room.
func (m *Owned) holdBackLocked(s *section, p part) {
	cost := waitingCost + len(p.list)
	if m.waiting+cost > maxWaiting {
		// The part is dropped, and fetched once its owner is listed.
		s.fetchAt = 0
		return
	}
	p.exact, p.list = bytes.Clone(p.exact), bytes.Clone(p.list)
	s.waiting = append(s.waiting, p)
	m.waiting += cost
}

// setStateLocked gives a section a standing, and returns the parts that have waited.
func (m *Owned) setStateLocked(s *section, next ownerState) (waited []part) {
	if s.state == absent && next == present { // it may have written meanwhile
		m.needs.Fetch = true
	}
	m.needs.Forgotten = true
	s.state, s.since = next, m.config.Uptime()
	waited, s.waiting = s.waiting, nil
	for _, p := range waited {
		m.waiting -= waitingCost + len(p.list)
	}
	return waited
}

// becomeAbsentLocked drops the entries of sections. Their floors keep older copies from bringing deleted keys back.
func (m *Owned) becomeAbsentLocked(sections ...*section) {
	entries := 0
	for _, s := range sections {
		m.setStateLocked(s, absent)
		s.raiseFloor(s.stamp)
		s.fetchAt = 0
		entries += s.count
	}
	if entries > 0 {
		m.removeLocked(func(s *section, _ entry) bool { return s.state == absent })
	}
}

// Maintain follows the list of members. It must also be called when that list changes.
func (m *Owned) Maintain() Needs {
	if err := m.mergeParts(slices.Values(m.review())); err != nil {
		m.config.Warn("cannot merge the keys of a new member into a shared map", "err", err)
	}

	m.mu.Lock()
	defer m.mu.Unlock()
	needs := m.needs
	needs.Next = maintainInterval
	m.needs = Needs{}
	now := m.config.Uptime()
	for _, s := range m.sections {
		if s.state == present && !s.isComplete() && now >= s.fetchAt {
			needs.Fetch = true
		}
	}
	return needs
}

// review updates the standings. It returns the parts that need wait no longer.
func (m *Owned) review() (waited []part) {
	m.mu.Lock()
	defer m.mu.Unlock()
	now := m.config.Uptime()
	var gone, unlisted []*section
	for _, s := range m.sections {
		switch listed := s == m.own || m.checkListedLocked(s); {
		case listed && s.state != present:
			waited = append(waited, m.setStateLocked(s, present)...)
		case listed: // as before
		case s.state == present, s.state == awaited && now-s.since >= awaitTime:
			// The owner is no longer listed, or gossip has not brought it in time.
			gone = append(gone, s)
		default:
			unlisted = append(unlisted, s)
		}
	}
	m.becomeAbsentLocked(gone...)

	slices.SortFunc(unlisted, func(a, b *section) int { return cmp.Compare(b.since, a.since) })
	for i, s := range unlisted {
		if i >= maxUnlisted || now-s.since >= absentTime {
			m.becomeAbsentLocked(s)
			delete(m.sections, s.Instance)
		}
	}
	return waited
}
