package cluster

import (
	"slices"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/roster"
	"github.com/parley-mesh/parley/cluster/internal/share"
	"github.com/parley-mesh/parley/cluster/internal/wire"
)

// A leaf with Config.LeavesOnDemand normally exchanges a shared state only with the members that may write it. Only if
// there is no such member does it ask its homes for the other leaves that share the state. An owned map always asks for
// them, because its keys belong to live nodes; see openMap.

// writerRestartTime is how long a leaf waits for a member that may write a state to return, before it syncs with other
// leaves instead. In a large fleet, fetching their records costs far more than the delay.
const writerRestartTime = time.Minute

func holdersOf(state string) wire.Selector { return wire.Selector{Kind: wire.SelectState, Text: state} }

// needHolders asks the homes which leaves replicate the named state, so that this node can sync from them. It skips the
// request if a member with write access is alive or has been down for less than timeout. It reports whether this node
// knows all the peers that it needs to sync the state.
func (s *sharing) needHolders(state string, timeout time.Duration) (known bool) {
	holders := holdersOf(state)
	if !s.settings.LeavesOnDemand || share.IsReserved(state) || !s.roster.IsLeaf() && !s.settings.Observer {
		return true
	}
	hasWriter := slices.ContainsFunc(s.roster.Gossipers(), func(r *roster.Record) bool {
		isAvailable := r.Alive() || time.Since(r.Since) < timeout
		return isAvailable && r.Matches(holders) && !s.isFalseMatch(state, r) && s.peerOf(r, state).Writes
	})
	s.roster.RLock()
	defer s.roster.RUnlock()
	switch {
	case s.roster.IsLeaf() && !s.dialer.conns.HasListLocked():
		return true // request nothing yet, because without a home all members appear to be down
	case hasWriter:
		return !s.demand.IsAwaitedLocked(holders)
	}
	return s.demand.NeedLocked(holders)
}

type stateAt struct{ state, member string }

// NoteNotShared records that a member's Bloom filter of states gave a false positive. The entry applies until the
// filter changes.
func (s *sharing) NoteNotShared(state string, peer share.Peer) {
	r := s.roster.Record(roster.Key(peer.Name, peer.Instance))
	if r == nil || r.Leaf || !s.settings.LeavesOnDemand {
		return
	}
	if earlier, _ := s.falseMatches.Swap(stateAt{state, r.Name}, r.States); earlier != r.States {
		s.roster.Wake()
	}
}

func (s *sharing) isFalseMatch(state string, r *roster.Record) bool {
	filter, _ := s.falseMatches.Load(stateAt{state, r.Name})
	return filter == r.States
}
