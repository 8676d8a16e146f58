package agent

import (
	"context"
	"errors"
	"time"

	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/wiring"
)

// A leaf lists only the leaves that it uses; see cluster.Config.LeavesOnDemand. This file has what the agent's
// operations call before they read the member list.

// peekTime bounds the wait for a lookup that only improves a message.
const peekTime = time.Second

func (n *Node) tracker() wiring.LeafTracker { return wiring.LeafTrackerOf(n.Cluster) }

// trackAll lists all nodes of the cluster until release is called, which is necessary even after an error.
func (n *Node) trackAll(ctx context.Context) (release func(), err error) {
	release = n.tracker().Track("")
	err = n.tracker().AwaitTracked(ctx, "")
	switch {
	case err == nil:
		return release, nil
	case errors.Is(err, cluster.ErrClosed):
		return release, api.Stopping("", err)
	}
	why, next := explainFleetFetch(n.Cluster.Name())
	return release, api.Explain(api.CodeTimeout, "", why, next, err)
}

// explainFleetFetch describes a timeout while the leaf self was fetching the whole member list.
func explainFleetFetch(self string) (why string, next api.Advice) {
	return self + " is still fetching the list of all leaves from its homes",
		api.Advise("try again, increase %s, or run the command on a member", api.OptionTimeout)
}

// awaitTarget waits until this node knows whether a node or group exists. The caller's own lookup reports a failure.
func (n *Node) awaitTarget(ctx context.Context, target string) {
	if target != "" {
		_ = n.tracker().AwaitTracked(ctx, target)
	}
}

// peekAtTarget is awaitTarget for an operation that must not depend on the homes.
func (n *Node) peekAtTarget(ctx context.Context, target string) {
	ctx, cancel := context.WithTimeout(ctx, peekTime)
	defer cancel()
	n.awaitTarget(ctx, target)
}

// countOthers returns the number of other live nodes.
func (n *Node) countOthers(ctx context.Context) int {
	if !n.tracker().IsSelective() {
		return len(n.Cluster.Recipients(""))
	}
	ctx, cancel := context.WithTimeout(ctx, peekTime)
	defer cancel()
	alive := n.tracker().CountAlive(ctx)
	if n.Cluster.IsObserver() {
		return alive
	}
	return alive - 1
}
