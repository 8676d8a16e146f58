package cluster

import (
	"context"
	"sync"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/roster"
)

// AwaitServices waits for a background fetch of node's services, unless that fetch is overdue. The result is the
// time at which the node entered its current status in the member list.
func (a nodeAPI) AwaitServices(ctx context.Context, node string) (since time.Time) {
	n := a.Node
	n.awaitTable(ctx, func() (until time.Time) {
		r := n.table.Current(node)
		if r == nil {
			return until
		}
		since = r.Since
		// Wait for the node's changed services to be fetched. Without prefetching, the lookup that needs them does that
		// instead.
		if n.catalog.Prefetch {
			until = n.catalog.DemandLocked(r, "")
		}
		return until
	})
	return since
}

// HasLeft reports whether an instance has left gracefully. With wait, if the instance is still listed as alive,
// it waits a few gossip intervals for its leave message. An instance that was replaced while it is shutting down
// then also counts as having left.
func (a nodeAPI) HasLeft(ctx context.Context, node string, instance uint64, wait bool) (hasLeft bool) {
	n, key := a.Node, roster.Key(node, instance)
	ctx, decided := context.WithCancel(ctx)
	defer decided()
	n.roster.RLock()
	r := n.table.Get(key)
	mayBeDraining := wait && r.Alive() && n.roster.IsReplacedLocked(r) && !n.table.HasLeft(key)
	n.roster.RUnlock()
	// Ask while waiting. Waiting afterwards would be wrong, because a replacement soon declares a crashed instance as left.
	var asking sync.WaitGroup
	var isDraining bool
	if mayBeDraining {
		asking.Go(func() {
			if isDraining = n.conflicts.isDraining(ctx, r); isDraining {
				decided()
			}
		})
	}
	deadline := time.Now().Add(n.spreadTime())
	n.awaitTable(ctx, func() (until time.Time) {
		hasLeft = n.table.HasLeft(key)
		if wait && n.table.Get(key).Alive() {
			until = deadline
		}
		return until
	})
	if hasLeft {
		decided()
	}
	asking.Wait()
	return hasLeft || isDraining
}

// awaitTable waits for a condition on the table. It calls check with the roster's lock held, initially and after each
// change. check returns the time until which to keep waiting, or zero to stop. The wait also stops when ctx is done.
func (n *Node) awaitTable(ctx context.Context, check func() (until time.Time)) {
	for {
		changed := n.roster.NextVersion()
		n.roster.RLock()
		remaining := time.Until(check())
		n.roster.RUnlock()
		if remaining <= 0 {
			return
		}
		select {
		case <-changed:
		case <-time.After(remaining):
		case <-ctx.Done():
			return
		}
	}
}
