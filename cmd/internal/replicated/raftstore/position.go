package raftstore

import "cmp"

// Position identifies the last entry in a copy of an outbox. It is zero without a snapshot.
type Position struct {
	ID         string `json:"id"` // see Lineage
	Generation int64  `json:"generation"`
	Term       uint64 `json:"term"`
	Index      uint64 `json:"index"`
}

// IsAfter reports whether p is a later position than other in the same outbox. Within a generation, this is the order
// by which Raft grants votes.
func (p Position) IsAfter(other Position) bool {
	order := cmp.Or(cmp.Compare(p.Generation, other.Generation), cmp.Compare(p.Term, other.Term), cmp.Compare(p.Index, other.Index))
	return p.ID == other.ID && order > 0
}

// Position returns the position of the last entry, which may not have been committed.
func (c *Contents) Position() Position {
	s := &c.snapshot
	p := Position{ID: s.Lineage.ID, Generation: s.Lineage.Generation, Term: s.Term, Index: s.Index}
	if last := c.entries.at(c.entries.lastIndex()); last != nil {
		p.Term, p.Index = last.Term, last.Index
	}
	return p
}
