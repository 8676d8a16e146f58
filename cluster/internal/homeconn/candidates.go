package homeconn

import (
	"cmp"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"

	"github.com/parley-mesh/parley/cluster/internal/control"
	"github.com/parley-mesh/parley/cluster/internal/dial"
	"github.com/parley-mesh/parley/cluster/internal/roster"
	"github.com/parley-mesh/parley/cluster/internal/wire"
)

// Pool is the number of members from which all leaves choose their homes, unless those members are full. The pool is
// small because every member watches every home.
const Pool = 16

// Candidates returns the other members that may be homes, in order of preference: live members in the pool, other live
// members, and then failed members.
func (s *Set) Candidates() []*roster.Record {
	candidates := slices.DeleteFunc(s.Roster.Gossipers(), func(r *roster.Record) bool {
		return r.Key == s.Key || r.Status == roster.Left || !s.Roster.MayBeHome(r)
	})
	sortByRank(candidates, "")
	slices.SortStableFunc(candidates, func(a, b *roster.Record) int { return cmp.Compare(a.Status, b.Status) }) // alive before failed
	alive := slices.IndexFunc(candidates, func(r *roster.Record) bool { return !r.Alive() })
	if alive < 0 {
		alive = len(candidates)
	}
	sortByRank(candidates[:min(alive, Pool)], s.Name)
	return candidates
}

func (s *Set) LiveCandidates() []*roster.Record {
	return slices.DeleteFunc(s.Candidates(), func(r *roster.Record) bool { return !r.Alive() })
}

func sortByRank(records []*roster.Record, leaf string) {
	ranks := make(map[*roster.Record]uint64, len(records))
	for _, r := range records {
		ranks[r] = Rank(r.Name, leaf)
	}
	slices.SortFunc(records, func(a, b *roster.Record) int { return cmp.Compare(ranks[a], ranks[b]) })
}

// Rank orders the homes of a leaf in the same way on every node. The lowest value is preferred.
func Rank(home, leaf string) uint64 {
	sum := sha256.Sum256([]byte(leaf + " " + home))
	return binary.BigEndian.Uint64(sum[:])
}

// CheckOwnRole returns why this node cannot be a home, or nil.
func (s *Set) CheckOwnRole() error {
	own := s.Roster.Self()
	switch {
	case own.Leaf:
		return errors.New("the node is a leaf")
	case own.Observer:
		return errors.New("the node is an observer")
	case !s.acceptsLeaves:
		return errors.New("the node is configured not to accept leaves")
	case !s.Roster.MayBeHome(own):
		return errors.New(`the node's policy has no "home" line for it`)
	}
	return nil
}

// Refuse answers the first frame of conn with a refusal, which suggests other members that may be homes.
func (s *Set) Refuse(conn *control.Conn, refusal wire.Refusal) error {
	refusal.Text = s.Name + ": " + refusal.Text
	others := s.LiveCandidates()
	pool := others[:min(len(others), 2*Pool)]
	rand.Shuffle(len(pool), func(i, j int) { pool[i], pool[j] = pool[j], pool[i] })
	for _, r := range pool[:min(len(pool), wire.MaxOthers)] {
		refusal.Others = append(refusal.Others, r.AddrFor(dial.AddrOf(conn.RemoteAddr()).Addr()))
	}
	return conn.Write(wire.FrameRefusal, refusal.Append(nil))
}

// RefusedError is a member's refusal to be a home, or to dial back.
type RefusedError struct{ wire.Refusal }

func (e *RefusedError) Error() string {
	return fmt.Sprintf("every node that was asked rejected it (last reason: %.200q)", e.Text)
}

// IsPermanent reports whether the refusal will persist until some configuration changes.
func (e *RefusedError) IsPermanent() bool { return e.Cause != wire.RefusedTemporarily }
