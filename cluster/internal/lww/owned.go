package lww

import (
	"errors"
	"fmt"
)

// Owner is one opening of a map by one instance. A higher opening replaces a lower one.
type Owner struct {
	Instance uint64
	Opening  uint64
}

// Roster returns the name of another instance, if that is alive and shares the map. It is called under the map's lock.
type Roster func(instance uint64) (name string, listed bool)

// Owned is a Replica in which each entry belongs to its writer. Readers see the latest entry of a key among the owners
// that are listed.
//
// An owner's stamps rise with each write, and each change claims the sum of the hashes of the owner's entries after it.
// A replica whose own sum matches the latest claim has exactly the owner's state. It then needs no tombstones: it
// rejects all that is older. owners.go follows the list of members, ownedsync.go takes from other replicas, and
// owneddiff.go gives to them.
type Owned struct {
	store
	roster Roster

	own      *section
	sections map[uint64]*section // by instance, with own
	lastID   uint64
	sums     sums  // of the entries
	waiting  int   // the cost of the parts that wait for their owners
	needs    Needs // since the last Tend
	released bool
}

// NewOwned returns an empty map, whose Tend must be called.
func NewOwned(config Config, self Owner, roster Roster) *Owned {
	m := &Owned{roster: roster, own: &section{claim: claim{Owner: self}, state: present}}
	m.config = config
	m.sections = map[uint64]*section{self.Instance: m.own}
	return m
}

// ErrReleased is the error of a write after Resign.
var ErrReleased = errors.New("the owner has released its keys")

// Set implements Replica.
func (m *Owned) Set(key string, value []byte) ([]byte, error) {
	return m.write(entry{Key: []byte(key), Value: value})
}

// Delete deletes this owner's entry of a key. It fails if only others have one.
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
	case e.Deleted: // it need not beat the others
	case rival.Stamp > maxStamp/2: // the stamps for all other keys could run out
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

// refuseDeletionLocked names the owner of e. It returns nil for the zero entry.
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

// putLocked is replaceLocked with the sums.
func (m *Owned) putLocked(s *section, old, e, rival entry) {
	salt := 2*s.Instance + 1 // equal entries of two owners must differ in a summary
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

// removeLocked removes the entries for which isDead reports true, in one pass over the table.
func (m *Owned) removeLocked(isDead func(*section, entry) bool) {
	byID := m.sectionsByIDLocked()
	for e := range m.table.All() {
		if s := byID[e.Owner]; isDead(s, e) {
			_, rival := m.lookUp(e.Key, s.id)
			m.putLocked(s, e, entry{}, rival)
		}
	}
}

// Release deletes all keys of this owner, and ends its writing. It returns the change, or nil if there is none.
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

// claimEmptyLocked returns a change which says that this owner has no keys.
func (m *Owned) claimEmptyLocked() []byte {
	m.own.stamp++
	m.own.sum = 0
	return appendPartHead(appendOwnedHead(nil, allBuckets()), m.own.claim, true, 0)
}
