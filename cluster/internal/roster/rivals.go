package roster

import (
	"cmp"
	"slices"
)

// A rival is another instance with this node's name: a duplicate, or an earlier run whose crash has not been detected.
// An observer has no rivals, and is not a rival of any node.

// NoteRivalLocked reports whether a signed record belongs to a rival. It remembers the highest-ranked one, even if the
// table never stores it.
func (rs *Roster) NoteRivalLocked(r *Record) bool {
	isRival := r.Name == rs.name && !r.Observer && !rs.isObserver
	if isRival && r.Supersedes(cmp.Or(rs.topRival, rs.SelfLocked())) {
		rs.topRival = r
		rs.rivalSeen.Notify()
	}
	return isRival
}

// Rivals returns the live rivals. The result also includes a departed one that outranks this node, because peers then
// reject this node as stale.
func (rs *Roster) Rivals() []*Record {
	rs.RLock()
	defer rs.RUnlock()
	rivals := slices.DeleteFunc(rs.Table.Instances(rs.name), func(r *Record) bool { return !r.Alive() || r.Key == rs.key || rs.isObserver })
	if r := rs.topRival; r != nil && r.Supersedes(rs.SelfLocked()) {
		rivals = append(rivals, r)
	}
	return rivals
}

// NextRival returns a channel that is closed when the result of Rivals may have grown.
func (rs *Roster) NextRival() <-chan struct{} { return rs.rivalSeen.Next() }
