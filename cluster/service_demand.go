package cluster

import (
	"context"
	"slices"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/roster"
	"github.com/parley-mesh/parley/internal/protocol"
)

// This file decides when a read depends on services that have not been fetched. Such a read starts the fetch and reports
// ErrNotFetched, and a caller with a context waits and reads again. Prefetching only makes that rare.

// keepsUpWithServices reports whether every pending fetch is for a change that gossip has only just delivered. Such a
// fetch adds one round trip to the delay of gossip, so a group's last known members are still a valid answer. That is
// not true of the records that a node receives when it joins, or requests from its homes.
func (n *Node) keepsUpWithServices() bool {
	n.roster.RLock()
	defer n.roster.RUnlock()
	return n.catalog.Prefetch && !n.demand.IsActiveLocked() && time.Since(n.roster.JoinedAtLocked()) > n.settings.profile.dial
}

func notFetchedError(r *roster.Record) error {
	return &LookupError{Node: r.Name, Instance: r.Instance, Err: ErrNotFetched}
}

// prefetchAfterJoin waits until the members' services have been fetched, or ctx is done. It repeats the pending queries,
// because a member ignores those that arrive before it lists this node.
func (n *Node) prefetchAfterJoin(ctx context.Context) {
	if !n.catalog.Prefetch {
		return
	}
	n.catalog.RepeatQueries()
	_ = n.FetchServices(ctx, "", "") // reads report whatever is still missing
}

// demandAll starts the necessary fetches for the nodes that match a FetchServices target. It returns the latest fetch
// deadline, and an ErrNotFetched for the node with that deadline.
func (n *Node) demandAll(target, service string) (last time.Time, missing error) {
	if protocol.IsGroup(target) {
		if !n.listGroup(target).needsFetch {
			return last, nil
		}
		service = groupService(target)
		target = ""
	}
	n.roster.RLock()
	defer n.roster.RUnlock()
	records := n.table.Listed()
	if target != "" {
		records = slices.Values([]*roster.Record{n.table.Current(target)})
	}
	for r := range records {
		if due := n.catalog.DemandLocked(r, service); due.After(last) {
			missing, last = notFetchedError(r), due
		}
	}
	return last, missing
}
