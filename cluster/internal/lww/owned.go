package lww

import (
	"errors"
	"fmt"
)

// Owner identifies the writer of an Owned map's entries. Opening increases each time the instance opens the map, and a
// higher Opening replaces the entries of a lower one.
type Owner struct {
	Instance uint64
	Opening  uint64
}

// Roster returns the name of another instance if it is alive and shares the map. It is called with the map's lock
// held.
type Roster func(instance uint64) (name string, listed bool)

// Owned is a Replica in which each entry belongs to its writer. For each key, readers see the latest entry among the
// owners that are in the member list.
//
// An owner's stamps increase with each write. Each change includes a claim: the write's stamp, and the sum of the
// hashes of all the owner's entries after that write. A replica whose sum matches the latest claim has exactly the
// owner's state. That replica needs no tombstones, because it can reject everything older. owners.go tracks the member
// list, ownedsync.go merges data from other replicas, and owneddiff.go produces data for them.
type Owned struct {
	store
	roster Roster

	own      *section
	sections map[uint64]*section // by instance, including own
	lastID   uint64
	sums     sums
	waiting  int   // bytes buffered for owners that are not in the member list yet
	needs    Needs // accumulated since the last Maintain
	released bool
}

// NewOwned returns an empty map. The caller must call Maintain regularly.
func NewOwned(config Config, self Owner, roster Roster) *Owned {
	m := &Owned{roster: roster, own: &section{Owner: self, state: present}}
	m.config = config
	m.sections = map[uint64]*section{self.Instance: m.own}
	return m
}

var ErrReleased = errors.New("the owner has released its keys")

func (m *Owned) Set(key string, value []byte) ([]byte, error) {
	return m.write(entry{Key: []byte(key), Value: value})
}

// Delete deletes this owner's entry for key. It fails if only other owners have one.
func (m *Owned) Delete(key string) ([]byte, error) {
	return m.write(entry{Key: []byte(key), Deleted: true})
}

func (m *Owned) write(e entry) (change []byte, err error) {
	if err := checkKey(e.Key); err != nil {
		return nil, err
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	own := m.own
	old, rival := m.lookUp(e.Key, own.id)
	last := own.stamp
	switch {
	case m.released:
		return nil, ErrReleased
	case e.Deleted && old.Stamp == 0:
		return nil, m.refuseDeletionLocked(rival)
	case e.Deleted: // a deletion need not supersede other owners' entries
	case rival.Stamp > maxStamp/2: // superseding such a stamp could exhaust the stamps for all other keys
		return nil, errEndOfTime
	default:
		last = max(last, rival.Stamp)
	}
	e.Stamp = max(last+1, m.config.stamp())
	if err := m.applyLocked(own, old, e, rival, m.config.MaxWritten); err != nil {
		return nil, err
	}
	own.stamp, own.sum = e.Stamp, own.held
	return ownedChange(own.claim, e), nil
}

func (m *Owned) refuseDeletionLocked(e entry) error {
	if e.Stamp == 0 {
		return nil
	}
	owner := m.sectionsByIDLocked()[e.Owner]
	return fmt.Errorf("%q belongs to %s; delete it on that node, or stop that node", e.Key, owner.name)
}

func (m *Owned) sectionsByIDLocked() map[uint64]*section {
	byID := make(map[uint64]*section, len(m.sections))
	for _, s := range m.sections {
		byID[s.id] = s
	}
	return byID
}

// applyLocked applies a value or a deletion to a section. old and rival are the results of lookUp.
func (m *Owned) applyLocked(s *section, old, e, rival entry, limit int) error {
	e.Owner = s.id
	if e.Deleted {
		e = entry{}
	}
	if err := checkCapacity(m.Size(), m.growthLocked(old, e), limit); err != nil {
		return fmt.Errorf("%w; delete keys, or split the data across several maps", err)
	}
	m.putLocked(s, old, e, rival)
	return nil
}

func (m *Owned) putLocked(s *section, old, e, rival entry) {
	salt := 2*s.Instance + 1 // equal entries from different owners must hash differently in a summary
	if old.Stamp != 0 {
		hash := entryHash(old)
		m.sums.remove(bucketOf(old.Key), hash*salt)
		s.held -= hash
		s.count--
	}
	if e.Stamp != 0 {
		hash := entryHash(e)
		m.sums.add(bucketOf(e.Key), hash*salt)
		s.held += hash
		s.count++
	}
	m.replaceLocked(old, e, rival)
}

func (m *Owned) removeLocked(isDead func(*section, entry) bool) {
	byID := m.sectionsByIDLocked()
	for e := range m.table.All() {
		if s := byID[e.Owner]; isDead(s, e) {
			_, rival := m.lookUp(e.Key, s.id)
			m.putLocked(s, e, entry{}, rival)
		}
	}
}

// Release deletes all of this owner's keys, and rejects further writes. It returns the change, or nil if there is
// none.
func (m *Owned) Release() []byte {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.released = true
	if m.own.stamp == 0 {
		return nil
	}
	m.removeLocked(func(s *section, _ entry) bool { return s == m.own })
	return m.claimEmptyLocked()
}

// claimEmptyLocked returns a change that declares that this owner has no keys.
func (m *Owned) claimEmptyLocked() []byte {
	m.own.stamp++
	m.own.sum = 0
	return appendPartHead(appendOwnedHead(nil, allBuckets()), m.own.claim, true, 0)
}
