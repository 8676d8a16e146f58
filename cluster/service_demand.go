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

func (c *catalog) prefetches() bool { return !c.node.settings.wired().NoPrefetch }

// prefetchAfterJoin waits until the members' services have been fetched, or ctx is done. It repeats the pending queries,
// because a member ignores those that arrive before it lists this node.
func (c *catalog) prefetchAfterJoin(ctx context.Context) {
	n := c.node
	if !c.prefetches() {
		return
	}
	n.mu.RLock()
	for r := range n.table.Listed() {
		if r.Alive() && r.Behind() {
			c.updateFetchLocked(r.Name, nil)
			c.updateFetchLocked(r.Name, r)
		}
	}
	n.mu.RUnlock()
	_ = n.FetchServices(ctx, "", "") // reads report whatever is still missing
}

// keepsUpWithServices reports whether every pending fetch is for a change that gossip has only just delivered. Such a
// fetch adds one round trip to the delay of gossip, so a group's last known members are still a valid answer. That is
// not true of the records that a node receives when it joins, or requests from its homes.
func (n *Node) keepsUpWithServices() bool {
	n.mu.RLock()
	defer n.mu.RUnlock()
	return n.catalog.prefetches() && !n.demand.isActiveLocked() && time.Since(n.view.joinedAt) > n.settings.profile.dial
}

func isPast(due time.Time) bool { return !due.IsZero() && !time.Now().Before(due) }

// demandAll starts the necessary fetches for the nodes that match a FetchServices target. It returns the latest fetch
// deadline, and an ErrNotFetched for the node with that deadline.
func (c *catalog) demandAll(target, service string) (last time.Time, missing error) {
	n := c.node
	if protocol.IsGroup(target) {
		if !n.listGroup(target).needsFetch {
			return last, nil
		}
		service = groupService(target)
		target = ""
	}
	n.mu.RLock()
	defer n.mu.RUnlock()
	records := n.table.Listed()
	if target != "" {
		records = slices.Values([]*roster.Record{n.table.Current(target)})
	}
	for r := range records {
		if due := c.demandLocked(r, service); due.After(last) {
			missing, last = notFetchedError(r), due
		}
	}
	return last, missing
}

// demandLocked starts fetching r's services if a lookup of service needs them. An empty service means any service. It
// returns the fetch's deadline, or the zero time if no fetch is needed. r must be the current record for its name.
// Node.mu is held.
func (c *catalog) demandLocked(r *roster.Record, service string) (due time.Time) {
	if r.Alive() && unfetched(r, service) {
		return c.fetcher.Update(c.node.ctx, r.Name, r, c.node.table.Live, true)
	}
	return due
}

// unfetched reports whether looking up service in r requires a fetch.
func unfetched(r *roster.Record, service string) bool {
	return r.Behind() && (service == "" || r.Services[service] == "" && r.Filter.MayHave(service))
}

// followsLocked reports whether r is known to offer service, and this node fetches each of r's changes immediately. If
// so, Lookup returns the last known endpoint while r's services are being fetched. Node.mu is held.
func (c *catalog) followsLocked(r *roster.Record, service string) bool {
	isFollowed := c.prefetches()
	for w := range c.watchers {
		isFollowed = isFollowed || w.service == service && w.providers[r.Name] == r.Endpoint(service)
	}
	return isFollowed && r.Offer(service) != ""
}

func notFetchedError(r *roster.Record) error {
	return &LookupError{Node: r.Name, Instance: r.Instance, Err: ErrNotFetched}
}
