package cluster

import (
	"slices"

	"github.com/parley-mesh/parley/cluster/internal/peercache"
	"github.com/parley-mesh/parley/cluster/internal/roster"
	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/wiring"
)

// This file decides whether a node that has met no other node is a cluster of one, or has yet to find its cluster.

func (a nodeAPI) CheckJoined() error { return a.n.checkJoined() }

// checkJoined returns a *wiring.NotJoinedError if the node expects other nodes, and has met none since it started.
func (n *Node) checkJoined() error {
	if n.view.hasMetPeer() {
		return nil
	}
	n.mu.RLock()
	defer n.mu.RUnlock()
	return n.checkJoinedLocked()
}

// n.mu is held.
func (n *Node) checkJoinedLocked() error {
	if n.view.hasMetPeer() {
		return nil
	}
	expected := n.joiner.seeds.Others()
	areSeeds := len(expected) > 0
	if !areSeeds {
		expected = n.expectedMembersLocked()
	}
	if len(expected) == 0 {
		return nil
	}
	return &wiring.NotJoinedError{Expected: expected, AreSeeds: areSeeds, IsNew: n.joiner.isNew}
}

// expectedMembersLocked returns the members that the node remembers from before its restart, unless they have left. It
// also returns the other issuers, which a node that is no issuer expects even if it remembers nobody. n.mu is held.
func (n *Node) expectedMembersLocked() (names []string) {
	for r := range n.table.Listed() {
		if r.Status == roster.Failed && !r.Leaf && !isRevoked(r) {
			names = append(names, r.Name)
		}
	}
	for name, p := range n.joiner.absent.peers {
		if len(p.Addrs) > 0 && (p.Status == peercache.StatusAlive || p.Status == peercache.StatusFailed) && n.table.Current(name) == nil {
			names = append(names, name)
		}
	}
	if n.identity != nil {
		issuers := friend.Of(n.identity).Charter.State().Issuers()
		isIssuer := slices.Contains(issuers, n.name)
		for _, name := range issuers {
			if name != n.name && !n.isForgottenLocked(name) && (!isIssuer || n.joiner.remembersLocked(name)) {
				names = append(names, name)
			}
		}
	}
	slices.Sort(names)
	return slices.Compact(names)
}
