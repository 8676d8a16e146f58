package roster

import (
	"iter"
	"net/netip"
	"slices"
	"strings"
)

// SelfLocked returns this node's own record.
func (rs *Roster) SelfLocked() *Record { return rs.Table.Get(rs.key) }

// FindLocked returns the listed record for name, or nil. This node's own name always resolves to this node, unless it
// is an observer.
func (rs *Roster) FindLocked(name string) *Record {
	if name == rs.name && !rs.isObserver {
		return rs.SelfLocked()
	}
	if r := rs.Table.Current(name); r != nil && !r.Forgotten {
		return r
	}
	if name == rs.name {
		// An observer finds itself only if no member has its name.
		return rs.SelfLocked()
	}
	return nil
}

// FindOrRevokedLocked is like FindLocked, but also returns a revoked member that is no longer listed.
func (rs *Roster) FindOrRevokedLocked(name string) *Record {
	if r := rs.FindLocked(name); r != nil {
		return r
	}
	if r := rs.Table.Current(name); r != nil && r.IsRevoked() {
		return r
	}
	return nil
}

// IsReplacedLocked reports whether a higher-ranked live instance has r's name.
func (rs *Roster) IsReplacedLocked(r *Record) bool {
	current := rs.Table.Current(r.Name)
	return current.Alive() && current.Key != r.Key && current.Supersedes(r)
}

// IsStaleLocked reports whether a signed record is older than the current instance of its name, as a replayed record
// would be. A current instance with a revoked certificate is ignored, because an attacker with the stolen key could
// have given it the highest epoch. Instances with this node's own name are rivals; see NoteRivalLocked.
func (rs *Roster) IsStaleLocked(r *Record) bool {
	current := rs.Table.Current(r.Name)
	return r.Signed() && !r.Observer && r.Name != rs.name && current != nil && current.Epoch > r.Epoch && rs.CertificateError(current) == nil
}

// IsAloneLocked reports whether at most one instance is alive, not counting observers. Unless this node is an observer,
// that means that it has no live peers.
func (rs *Roster) IsAloneLocked() bool { return rs.Table.Live-rs.Table.Observers <= 1 }

// FollowsHomesLocked reports whether this node is a leaf or an observer. Such a node gets the charter and the nodes that
// are down from the homes.
func (rs *Roster) FollowsHomesLocked() bool { return rs.IsLeaf() || rs.isObserver }

func (rs *Roster) Self() *Record { return rs.Record(rs.key) }

func (rs *Roster) Find(name string) *Record {
	rs.RLock()
	defer rs.RUnlock()
	return rs.FindLocked(name)
}

// Record returns the record of the instance with the given key, or nil.
func (rs *Roster) Record(key string) *Record {
	rs.RLock()
	defer rs.RUnlock()
	return rs.Table.Get(key)
}

// Current returns the record of the current instance of name, even if it is Forgotten, or nil.
func (rs *Roster) Current(name string) *Record {
	rs.RLock()
	defer rs.RUnlock()
	return rs.Table.Current(name)
}

func (rs *Roster) collect(records func() iter.Seq[*Record]) []*Record {
	rs.RLock()
	defer rs.RUnlock()
	return slices.Collect(records())
}

// All returns the records of all instances, unordered.
func (rs *Roster) All() []*Record { return rs.collect(rs.Table.All) }

// Listed returns the member list, unordered.
func (rs *Roster) Listed() []*Record { return rs.collect(rs.Table.Listed) }

// Sorted returns the member list, sorted by name.
func (rs *Roster) Sorted() []*Record {
	records := rs.Listed()
	slices.SortFunc(records, func(a, b *Record) int { return strings.Compare(a.Name, b.Name) })
	return records
}

// Gossipers returns the listed members that are not leaves, unordered. Its cost is independent of the number of
// leaves.
func (rs *Roster) Gossipers() []*Record { return rs.collect(rs.Table.Gossipers) }

func (rs *Roster) Live() []*Record {
	return slices.DeleteFunc(rs.Listed(), func(r *Record) bool { return !r.Alive() })
}

// LivePeers returns the other live instances, observers included.
func (rs *Roster) LivePeers() []*Record {
	return slices.DeleteFunc(rs.All(), func(r *Record) bool { return !r.Alive() || r.Key == rs.key })
}

// IsAnnounced reports whether a live peer has addr in its record.
func (rs *Roster) IsAnnounced(addr netip.AddrPort) bool {
	return slices.ContainsFunc(rs.LivePeers(), func(r *Record) bool { return slices.Contains(r.Addrs(), addr) })
}
