package cluster

import (
	"fmt"
	"slices"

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

// findSlotLocked returns nil if the home can accept one more leaf, displacing another if necessary. shortage is
// non-nil if the process is short of file descriptors. Node.mu is held.
func (hs *homeServer) findSlotLocked(leaf *roster.Record, shortage error) error {
	n := hs.node
	full := shortage
	if len(hs.leaves) >= n.settings.MaxLeaves {
		full = fmt.Errorf("the node has reached its limit of %d leaves; raise --max-leaves or add members", n.settings.MaxLeaves)
	}
	if full == nil || n.presence.isReportedAliveLocked(leaf.Key) {
		return full
	}
	spare := hs.findSpareLocked()
	if spare == nil {
		return full
	}
	spare.conn.Close()
	hs.removeClientLocked(spare)
	return nil
}

// findSpareLocked returns a leaf that this home may displace now, or nil. Node.mu is held.
func (hs *homeServer) findSpareLocked() *client {
	checked := 0
	for key, c := range hs.spares {
		isKeptBy := func(hc *homeConn) bool {
			return hc.reportsAlive[key] && !hc.conn.IsLate() && hs.isOutranked(c, hc.name)
		}
		if slices.ContainsFunc(hs.node.presence.conns, isKeptBy) {
			return c
		}
		checked++
		if checked == maxSparesChecked {
			break
		}
	}
	return nil
}

func (hs *homeServer) isOutranked(leaf *client, home string) bool {
	return hashOfName(home, leaf.record.Name) < hashOfName(hs.node.name, leaf.record.Name)
}

// noteHomesLocked records whether a leaf may be displaced, given the homes in its HomeList. Node.mu is held.
func (hs *homeServer) noteHomesLocked(leaf *client, homes []string) {
	key := leaf.record.Key
	if hs.leaves[key] != leaf {
		// The connection was replaced or displaced while its frame was verified.
		return
	}
	delete(hs.spares, key)
	if slices.ContainsFunc(homes, func(home string) bool { return hs.isOutranked(leaf, home) }) {
		hs.spares[key] = leaf
	}
}
