package agent

import (
	"context"
	"errors"
	"time"

	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/wiring"
)

// A leaf's member list omits the leaves that it does not use; see cluster.Config.LeavesOnDemand. Operations call the
// functions in this file to fetch the nodes they need before reading the member list.

// peekTimeout limits a lookup whose result only improves the output.
const peekTimeout = time.Second

// trackAll makes the member list include all nodes until release is called. The caller must call release even after an
// error. On a leaf without a home the list stays partial, which is not an error.
func (n *Node) trackAll(ctx context.Context) (release func(), err error) {
	release = friend.Of(n.Cluster).Track("")
	err = friend.Of(n.Cluster).AwaitTracked(ctx, "")
	switch {
	case err == nil, errors.Is(err, wiring.ErrPartialView):
		return release, nil
	case errors.Is(err, cluster.ErrClosed):
		return release, api.Stopping("", err)
	}
	why, next := explainFleetFetch(n.Cluster.Name())
	return release, api.Explain(api.CodeTimeout, "", why, next, err)
}

func explainFleetFetch(self string) (why string, next api.Advice) {
	return self + " is still fetching the list of all leaves from its homes",
		api.Advise("try again, increase %s, or run the command on a member", api.OptionTimeout)
}

// awaitTarget waits until this node knows whether a node or group exists. It ignores errors, which the caller's
// subsequent lookup reports.
func (n *Node) awaitTarget(ctx context.Context, target string) {
	if target != "" {
		_ = friend.Of(n.Cluster).AwaitTracked(ctx, target)
	}
}

// peekAtTarget is like awaitTarget with a short timeout, for operations that must work while no home is reachable.
func (n *Node) peekAtTarget(ctx context.Context, target string) {
	ctx, cancel := context.WithTimeout(ctx, peekTimeout)
	defer cancel()
	n.awaitTarget(ctx, target)
}

func (n *Node) countNodes(ctx context.Context) api.MemberCounts {
	stats := n.Cluster.Stats()
	listed := api.MemberCounts{Alive: stats.Alive, Left: stats.Left, Failed: stats.Failed, Away: min(len(n.awayLeaves()), stats.Failed)}
	ctx, cancel := context.WithTimeout(ctx, peekTimeout)
	defer cancel()
	all, ok := friend.Of(n.Cluster).CountAtHome(ctx)
	if !ok {
		return listed
	}
	// Use the larger counts, because the home may not know this node yet. Failed nodes that only the home lists are
	// leaves, so they count as away.
	failed := max(all.Failed, listed.Failed)
	return api.MemberCounts{Alive: max(all.Alive, listed.Alive), Left: all.Left, Failed: failed, Away: listed.Away + failed - listed.Failed}
}

func (n *Node) countOthers(ctx context.Context) int {
	alive := n.countNodes(ctx).Alive
	if n.Cluster.IsObserver() {
		return alive
	}
	return alive - 1
}
