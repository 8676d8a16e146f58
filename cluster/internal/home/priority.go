package home

import (
	"fmt"
	"slices"

	"github.com/parley-mesh/parley/cluster/internal/homeconn"
	"github.com/parley-mesh/parley/cluster/internal/roster"
)

// When a home is full, it makes space for a leaf that has no home by displacing a leaf that has another. The home
// learns which leaves have other homes by watching those homes.
//
// Two full homes must not displace the same leaf concurrently. Each leaf's homes are therefore ranked by a hash, and a
// home displaces the leaf only while a higher-ranked home reports it as connected. If no leaf can be displaced, the new
// leaf tries other homes.

// maxSparesChecked limits the search for a leaf to displace. The limit is reached only if most other homes are down.
const maxSparesChecked = 64

// findSlotLocked returns nil if the home can accept one more leaf, displacing another if necessary. shortage is non-nil
// if the process is short of file descriptors.
func (s *Server) findSlotLocked(leaf *roster.Record, shortage error) error {
	full := shortage
	if len(s.leaves) >= s.MaxLeaves {
		full = fmt.Errorf("the node has reached its limit of %d leaves; raise --max-leaves or add members", s.MaxLeaves)
	}
	if full == nil || s.Presence.IsReportedAliveLocked(leaf.Key) {
		return full
	}
	spare := s.findSpareLocked()
	if spare == nil {
		return full
	}
	spare.Close()
	s.removeClientLocked(spare)
	return nil
}

// findSpareLocked returns a leaf that this home may displace now, or nil.
func (s *Server) findSpareLocked() *Client {
	checked := 0
	for key, c := range s.spares {
		isKeptBy := func(hc *homeconn.Home) bool {
			return hc.Alive[key] && !hc.IsLate() && s.isOutranked(c, hc.Name)
		}
		if slices.ContainsFunc(s.Conns.Homes, isKeptBy) {
			return c
		}
		checked++
		if checked == maxSparesChecked {
			break
		}
	}
	return nil
}

func (s *Server) isOutranked(leaf *Client, home string) bool {
	return homeconn.Rank(home, leaf.Record.Name) < homeconn.Rank(s.Name, leaf.Record.Name)
}

// noteHomesLocked records whether a leaf may be displaced, given the homes in its HomeList.
func (s *Server) noteHomesLocked(leaf *Client, homes []string) {
	key := leaf.Record.Key
	if s.leaves[key] != leaf {
		// The connection was replaced or displaced while its frame was verified.
		return
	}
	delete(s.spares, key)
	if slices.ContainsFunc(homes, func(home string) bool { return s.isOutranked(leaf, home) }) {
		s.spares[key] = leaf
	}
}
