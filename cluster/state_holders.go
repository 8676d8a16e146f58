package cluster

import (
	"slices"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/roster"
	"github.com/parley-mesh/parley/cluster/internal/share"
	"github.com/parley-mesh/parley/cluster/internal/wire"
)

// A leaf with Config.LeavesOnDemand exchanges a shared state with the members that may write it, and needs no other
// leaf for that. Only if there is no such member does it track the leaves that share the state. An owned map always
// tracks them, because its keys belong to live nodes; see openMap.

// writerRestartTime is how long a synced state waits for the return of a member before it turns to the other leaves. In
// a large fleet, that is far more expensive than the delay.
const writerRestartTime = time.Minute

func holdersOf(state string) wire.Selector { return wire.Selector{Kind: wire.SelectState, Text: state} }

// needHolders tracks the leaves that share a state, unless a member writes it or has been down for less than patience.
// It reports whether this node knows all the holders that it needs.
func (s *sharing) needHolders(state string, patience time.Duration) (known bool) {
	n := s.node
	holders := holdersOf(state)
	if !n.settings.LeavesOnDemand || share.IsReserved(state) || !n.isLeaf() && !n.settings.Observer {
		return true
	}
	hasWriter := slices.ContainsFunc(n.gossipers(), func(r *roster.Record) bool {
		return r.Matches(holders) && (r.Alive() || time.Since(r.Since) < patience) && s.peerOf(r, state).Writes
	})
	n.mu.RLock()
	defer n.mu.RUnlock()
	switch {
	case n.publisher.saysLeafLocked() && !n.presence.hasListLocked():
		return true // without a home, all members seem to be down
	case hasWriter:
		return !n.demand.isAwaitedLocked(holders)
	}
	return n.demand.needLocked(holders)
}
