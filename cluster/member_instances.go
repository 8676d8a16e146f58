package cluster

import (
	"context"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/roster"
	"github.com/parley-mesh/parley/internal/wiring"
)

var _ wiring.InstanceWatcher = nodeAPI{}

func (a nodeAPI) AwaitServices(ctx context.Context, node string) (since time.Time) {
	n := a.n
	n.awaitTable(ctx, func() (until time.Time) {
		r := n.table.Current(node)
		if r == nil {
			return until
		}
		since = r.Since
		if r.Alive() && r.Behind() && !n.settings.FetchOnDemand { // with FetchOnDemand, the reader starts the fetch and waits for it
			until = n.catalog.fetcher.Update(n.ctx, node, r, n.table.Live, true)
		}
		return until
	})
	return since
}

func (a nodeAPI) HasLeft(ctx context.Context, node string, instance uint64, wait bool) (hasLeft bool) {
	n, key := a.n, roster.Key(node, instance)
	deadline := time.Now().Add(n.spreadTime())
	n.awaitTable(ctx, func() (until time.Time) {
		hasLeft = n.table.HasLeft(key)
		if wait && n.table.Get(key).Alive() {
			until = deadline
		}
		return until
	})
	return hasLeft
}

// awaitTable calls check with n.mu held, and again after each change to the table. It returns once the deadline from
// the most recent call has passed, or ctx is done.
func (n *Node) awaitTable(ctx context.Context, check func() (until time.Time)) {
	for {
		changed := n.view.nextChange()
		n.mu.RLock()
		remaining := time.Until(check())
		n.mu.RUnlock()
		if remaining <= 0 {
			return
		}
		select {
		case <-changed:
		case <-time.After(min(remaining, n.settings.gossipInterval()/4)): // poll, because the departure of a replaced instance signals no change
		case <-ctx.Done():
			return
		}
	}
}
