package cluster

import (
	"context"
	"slices"

	"github.com/parley-mesh/parley/cluster/internal/mlnet"
	"github.com/parley-mesh/parley/cluster/internal/peercache"
	"github.com/parley-mesh/parley/cluster/internal/roster"
	"github.com/parley-mesh/parley/cluster/internal/wire"
	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/wiring"
)

// This file decides whether a node that has met no other node is a cluster of one, or has yet to find its cluster.

// CheckJoined returns a *NotJoinedError if the node has seeds or remembers members, and has reached no other node
// since it started.
func (a nodeAPI) CheckJoined() error { return a.contacts.checkJoined() }

// checkJoined returns a *wiring.NotJoinedError if the node expects other nodes, and has met none since it started.
func (c *contacts) checkJoined() error {
	if c.roster.HasMetPeer() {
		return nil
	}
	c.roster.RLock()
	defer c.roster.RUnlock()
	return c.checkJoinedLocked()
}

func (c *contacts) checkJoinedLocked() error {
	if c.roster.HasMetPeer() {
		return nil
	}
	if name := c.roster.OnlyMemberLocked(); name != "" {
		return &wiring.NotJoinedError{Awaits: wiring.AwaitsOnlyMember, Member: name, Expected: []string{"the peers of " + name}}
	}
	issuers := c.otherIssuers()
	// A new node with other issuers was invited. The first node must not expect its charter's seeds, which are its own
	// addresses although it may not recognize them, for example behind NAT.
	isInvited := c.peerCache.IsNew() && len(issuers) > 0
	awaits, expected := wiring.AwaitsSeeds, c.seeds.Others(isInvited)
	if len(expected) == 0 {
		awaits, expected = wiring.AwaitsRemembered, c.rememberedMembersLocked(issuers)
	} else if isInvited {
		awaits = wiring.AwaitsInvitationSeeds
	}
	if len(expected) == 0 {
		return nil
	}
	return &wiring.NotJoinedError{Awaits: awaits, Expected: expected, IsNew: c.peerCache.IsNew()}
}

// checkOnlyMember asks an observer's only member whether it has joined its cluster, and reports whether to ask again.
// The observer has not joined until the member says so.
func (j *joiner) checkOnlyMember(ctx context.Context) (isPending bool) {
	j.roster.RLock()
	member := j.table.Current(j.roster.OnlyMemberLocked())
	j.roster.RUnlock()
	if j.roster.HasMetPeer() || !member.Alive() {
		return false
	}
	ctx, cancel := mlnet.WithRoundTripTimeout(ctx, j.clock.Scaled(j.settings.profile.dial), mlnet.ExchangeTrips)
	defer cancel()
	result, err := j.query(ctx, j.dialer.Addr(member), wire.Query{Asker: j.name})
	if err != nil {
		j.quiet.Warn("cannot ask the only member whether it has joined its cluster; retrying", "peer", member.Name, "err", err)
		return true
	}
	if result.view.IsStranded {
		return true
	}
	j.roster.ConfirmOnlyMember()
	return false
}

func (c *contacts) otherIssuers() []string {
	if c.identity == nil {
		return nil
	}
	return slices.DeleteFunc(friend.Of(c.identity).Charter.State().Issuers(), func(name string) bool { return name == c.name })
}

// rememberedMembersLocked returns the members from before the restart that have not left, and the issuers among those
// that have. Node.Forget accepts each of them.
func (c *contacts) rememberedMembersLocked(issuers []string) (names []string) {
	for name, p := range c.absent.peers {
		if c.remembersLocked(name) && (c.expected[name] && p.Status != peercache.StatusLeft || slices.Contains(issuers, name)) {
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

// isFormerLeafLocked reports whether this node was a leaf before its restart, and has not reached a member since. With
// LeafAuto, such a node becomes a leaf again only after a failed dial-back. A former leaf is recognized by having saved
// addresses for rejoining but no saved member list.
func (c *contacts) isFormerLeafLocked() bool {
	if c.identity == nil || c.settings.Leaf != LeafAuto || c.settings.Observer || c.absent.wasMember || c.roster.HasMetPeer() {
		return false
	}
	for _, p := range c.absent.peers {
		if p.Status != peercache.StatusUnknown {
			return false
		}
	}
	return len(c.absent.peers) > 0 && c.table.CountListed(roster.Failed) == 0
}
