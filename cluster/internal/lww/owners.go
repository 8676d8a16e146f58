package lww

import (
	"bytes"
	"cmp"
	"slices"
	"time"
)

const (
	// Changes can arrive before gossip about their owner. Parts from unknown owners are therefore buffered for up to
	// awaitTime, within a total of maxWaiting bytes. Each part counts as its size plus waitingCost. Parts that were not
	// buffered are fetched once their owner is in the member list.
	awaitTime   = 30 * time.Second
	maxWaiting  = 1 << 20
	waitingCost = 128

	// The section of a departed owner is kept for absentTime, so that its stale entries are rejected. At most
	// maxUnlisted such sections are kept.
	absentTime  = 24 * time.Hour
	maxUnlisted = 1024

	// maxSections limits how many owners can accumulate before Maintain removes some. Beyond it, parts from new owners
	// are ignored unless the owner is in the member list.
	maxSections = 16 * maxUnlisted
)

// sectionForLocked returns the section for an owner's parts, creating it if necessary, or nil if the parts must be
// ignored.
func (m *Owned) sectionForLocked(owner Owner) *section {
	old := m.sections[owner.Instance]
	switch {
	case old == m.own:
		// A peer still has keys from before this node reopened the map, and no write has replaced them yet.
		if old.stamp == 0 {
			m.needs.Change = m.claimEmptyLocked()
		}
		return nil
	case old == nil:
		if _, listed := m.roster(owner.Instance); !listed && len(m.sections) >= maxSections {
			return nil
		}
	case owner.Opening < old.Opening:
		// These are delayed parts from before the owner reopened the map.
		return nil
	case owner.Opening == old.Opening:
		return old
	default:
		// The owner has reopened the map, which removes its earlier keys.
		m.becomeAbsentLocked(old)
	}
	m.lastID++
	s := &section{Owner: owner, id: m.lastID, state: awaited, since: m.config.Uptime()}
	m.sections[owner.Instance] = s
	return s
}

func (m *Owned) checkListedLocked(s *section) bool {
	name, listed := m.roster(s.Instance)
	if listed {
		s.name = name
	}
	return listed
}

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

func (m *Owned) setStateLocked(s *section, next ownerState) (waited []part) {
	if s.state == absent && next == present { // the owner may have written while it was absent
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

// becomeAbsentLocked marks sections as absent and drops their entries. It raises their floors, so that stale copies
// cannot restore deleted keys.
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

// Maintain updates the owners from the member list. It must be called regularly, and whenever that list changes.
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

func (m *Owned) review() (waited []part) {
	m.mu.Lock()
	defer m.mu.Unlock()
	now := m.config.Uptime()
	var gone, unlisted []*section
	for _, s := range m.sections {
		switch listed := s == m.own || m.checkListedLocked(s); {
		case listed && s.state != present:
			waited = append(waited, m.setStateLocked(s, present)...)
		case listed: // unchanged
		case s.state == present, s.state == awaited && now-s.since >= awaitTime:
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
