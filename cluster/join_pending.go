package cluster

import (
	"context"
	"slices"

	"github.com/parley-mesh/parley/cluster/internal/mlnet"
	"github.com/parley-mesh/parley/cluster/internal/peercache"
	"github.com/parley-mesh/parley/cluster/internal/wire"
	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/wiring"
)

// This file decides whether a node that has met no other node is a cluster of one, or has yet to find its cluster.

// CheckJoined returns a *NotJoinedError if the node has seeds or remembers members, and has reached no other node
// since it started.
func (a nodeAPI) CheckJoined() error { return a.checkJoined() }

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
	if name := n.view.onlyMember; name != "" {
		return &wiring.NotJoinedError{Awaits: wiring.AwaitsOnlyMember, Member: name, Expected: []string{"the peers of " + name}}
	}
	j, issuers := n.joiner, n.otherIssuers()
	// A new node with other issuers was invited. The first node must not expect its charter's seeds, which are its own
	// addresses although it may not recognize them, for example behind NAT.
	isInvited := j.peerCache.IsNew() && len(issuers) > 0
	awaits, expected := wiring.AwaitsSeeds, j.seeds.Others(isInvited)
	if len(expected) == 0 {
		awaits, expected = wiring.AwaitsRemembered, n.rememberedMembersLocked(issuers)
	} else if isInvited {
		awaits = wiring.AwaitsInvitationSeeds
	}
	if len(expected) == 0 {
		return nil
	}
	return &wiring.NotJoinedError{Awaits: awaits, Expected: expected, IsNew: j.peerCache.IsNew()}
}

// checkOnlyMember asks an observer's only member whether it has joined its cluster, and reports whether to ask again.
// The observer has not joined until the member says so.
func (j *joiner) checkOnlyMember(ctx context.Context) (isPending bool) {
	n := j.node
	n.mu.RLock()
	member := n.table.Current(n.view.onlyMember)
	n.mu.RUnlock()
	if n.view.hasMetPeer() || !member.Alive() {
		return false
	}
	ctx, cancel := mlnet.WithRoundTripTimeout(ctx, n.timing.scaled(n.settings.profile.dial), exchangeTrips)
	defer cancel()
	result, err := j.query(ctx, n.dialer.Addr(member), wire.Query{Asker: n.name})
	if err != nil {
		n.quiet.Warn("cannot ask the only member whether it has joined its cluster; retrying", "peer", member.Name, "err", err)
		return true
	}
	if result.view.IsStranded {
		return true
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	n.view.metPeer.Store(true)
	n.view.advance()
	n.view.noteChange()
	return false
}

func (n *Node) otherIssuers() []string {
	if n.identity == nil {
		return nil
	}
	return slices.DeleteFunc(friend.Of(n.identity).Charter.State().Issuers(), func(name string) bool { return name == n.name })
}

// rememberedMembersLocked returns the members from before the restart that have not left, and the issuers among those
// that have. Node.Forget accepts each of them. n.mu is held.
func (n *Node) rememberedMembersLocked(issuers []string) (names []string) {
	j := n.joiner
	for name, p := range j.absent.peers {
		if j.remembersLocked(name) && (j.expected[name] && p.Status != peercache.StatusLeft || slices.Contains(issuers, name)) {
			names = append(names, name)
		}
	}
	slices.Sort(names)
	return names
}

// expectedMembers returns the loaded members that had not left. A leaf saves no status, so it expects all of them.
func (a *absent) expectedMembers() map[string]bool {
	expected := make(map[string]bool)
	for name, p := range a.peers {
		wasListed := p.Status == peercache.StatusAlive || p.Status == peercache.StatusFailed
		if len(p.Addrs) > 0 && (wasListed || !a.wasMember && p.Status == peercache.StatusUnknown) {
			expected[name] = true
		}
	}
	return expected
}
