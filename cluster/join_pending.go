package cluster

import (
	"context"
	"slices"

	"github.com/parley-mesh/parley/cluster/internal/mlnet"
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
	if r := n.view.onlyMember; r != nil {
		return &wiring.NotJoinedError{Awaits: wiring.AwaitsOnlyMember, Expected: []string{r.Name}}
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

// checkOnlyMember asks the only member that an observer has found whether it is the whole cluster. If it is not, the
// observer has not joined either, until it meets another node.
func (j *joiner) checkOnlyMember(ctx context.Context) {
	n := j.node
	n.mu.RLock()
	member := n.onlyPeerLocked()
	n.mu.RUnlock()
	if member == nil {
		return
	}
	ctx, cancel := mlnet.WithRoundTripTimeout(ctx, n.timing.scaled(n.settings.profile.dial), exchangeTrips)
	defer cancel()
	result, err := j.query(ctx, n.dialer.Addr(member), false)
	if err != nil {
		n.quiet.Warn("cannot ask the only member whether it has joined its cluster", "peer", member.Name, "err", err)
		return
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	if r := n.onlyPeerLocked(); r != nil && r.Key == member.Key {
		n.view.onlyMember = member
		n.view.metPeer.Store(!result.view.IsStranded)
		n.view.advance()
		n.view.noteChange()
	}
}

// onlyPeerLocked returns the other live node if there is exactly one. n.mu is held.
func (n *Node) onlyPeerLocked() (only *roster.Record) {
	for r := range n.table.Listed() {
		if !r.Alive() || r.Key == n.key {
			continue
		}
		if only != nil {
			return nil
		}
		only = r
	}
	return only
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
