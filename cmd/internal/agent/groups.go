package agent

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/monitor/backlog"
	"github.com/parley-mesh/parley/internal/text/display"
	"github.com/parley-mesh/parley/internal/wiring"
	"github.com/parley-mesh/parley/unicast"
)

const maxGroupQueries = 64

// Groups lists the members of one group, or of all joined groups if group is empty.
//
// A row has an Error if the member did not report its load. A node that has not sent its services yet, and so may be a
// member, also gets a row with an Error; its Group is "?" if group is empty. If this node has only a partial view of
// the cluster, an extra row with the Node "*" represents the members that it cannot look up.
func (n *Node) Groups(ctx context.Context, group string) ([]api.GroupMember, error) {
	if group == "" {
		release, err := n.trackAll(ctx)
		defer release()
		if err != nil {
			return nil, err
		}
	}
	gap := friend.Of(n.Cluster).AwaitTracked(ctx, group)
	unknown := n.fetchMembership(ctx, group)
	groups := n.Cluster.Groups()
	if group != "" {
		names, err := n.Cluster.GroupMembers(group)
		if len(names) == 0 {
			return nil, explain(ctx, senderOf(n.Cluster), "groups", api.SendOptions{Node: group}, err).Prefixed(display.Word(group) + ": ")
		}
		groups = map[string][]string{group: names}
	}
	var all []api.GroupMember
	rows := make(map[string][]int) // indexes into all, by node
	for _, group := range slices.Sorted(maps.Keys(groups)) {
		for _, node := range groups[group] {
			rows[node] = append(rows[node], len(all))
			all = append(all, api.GroupMember{Group: group, Node: node})
		}
	}
	timeout := queryTimeout
	if end, ok := ctx.Deadline(); ok {
		timeout = time.Until(end) / 2
	}
	var wg sync.WaitGroup
	slots := make(chan struct{}, maxGroupQueries)
	for node, own := range rows {
		slots <- struct{}{}
		wg.Go(func() {
			defer func() { <-slots }()
			ctx, cancel := context.WithTimeout(ctx, timeout)
			defer cancel()
			stats, err := n.Mail.GroupStatsOf(ctx, node)
			for _, i := range own {
				all[i].GroupLoad = api.GroupLoad(stats[all[i].Group])
				if errors.Is(err, unicast.ErrNoListener) {
					all[i].Error = "its version does not report statistics"
				} else if err != nil {
					all[i].Error = explain(ctx, senderOf(n.Cluster), "ping", api.SendOptions{Node: node}, err).Why()
				}
			}
		})
	}
	wg.Wait()
	for _, node := range unknown {
		all = append(all, api.GroupMember{Group: cmp.Or(group, "?"), Node: node, Error: "it has not sent its services yet, so its groups are unknown"})
	}
	if errors.Is(gap, wiring.ErrPartialView) || friend.Of(n.Cluster).IsCutOff() {
		all = append(all, api.GroupMember{Group: cmp.Or(group, "?"), Node: "*", Error: wiring.ErrPartialView.Error() + ": " + wiring.WhyPartial(gap)})
	}
	return all, nil
}

func (n *Node) Backlog(ctx context.Context, group string) (backlog.Summary, error) {
	release, err := n.trackAll(ctx)
	defer release()
	if err != nil {
		return backlog.Summary{}, err
	}
	ctx, cancel := await.Share(ctx, 0.5) // an unresponsive node must not use up the caller's timeout
	defer cancel()
	return n.examiner.Backlog(ctx, group), nil
}

// fetchMembership fetches the services of the nodes that may be in group, within half of the time that ctx has left.
// It returns the nodes whose membership is still unknown.
func (n *Node) fetchMembership(ctx context.Context, group string) (unknown []string) {
	ctx, cancel := await.Share(ctx, 0.5)
	defer cancel()
	err := n.Cluster.FetchServices(ctx, group, "")
	unknown = slices.Sorted(maps.Keys(n.Cluster.Overdue(group)))
	// If the fetch timed out before any node became overdue, report the node that the error names.
	if late, ok := errors.AsType[*cluster.LookupError](err); ok && !late.NoHome && ctx.Err() != nil && len(unknown) == 0 {
		return []string{late.Node}
	}
	return unknown
}

// resolveOwner replaces the group in to.Node with the member that owns the key to.Owner. It is for library calls that
// accept no options.
func (n *Node) resolveOwner(ctx context.Context, to api.SendOptions) (_ api.SendOptions, err error) {
	if to.Owner != "" {
		to.Node, err = await.Fetched(ctx, n.Cluster, to.Node, func() (string, error) { return n.Mail.OwnerOf(to.Node, to.Owner) })
	}
	return to, err
}

func failedMember(err error) string {
	if call, ok := errors.AsType[*unicast.Error](err); ok && call.Group != "" && call.Node != call.Group {
		return call.Node
	}
	return ""
}
