package doctor

import (
	"context"
	"errors"

	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/messaging/fanout"
	"github.com/parley-mesh/parley/internal/monitor/backlog"
)

// Backlog asks the nodes how many jobs they store for one group, or for each group if group is empty. It asks all live
// members, but only a limited number of leaves.
func (x *Examiner) Backlog(ctx context.Context, group string) backlog.Summary {
	leavesLeft := x.leafLimit()
	reports := make(map[string]backlog.Report)
	plan := fanout.Plan{Parallel: maxAsking, Timeout: maxAskTime, MeetDeadline: true}
	for _, m := range x.node.Cluster.Members() {
		switch {
		case m.Status == cluster.Left:
		case m.Status != cluster.Alive:
			reports[m.Name] = backlog.Report{Incomplete: backlog.Offline}
		case !m.Leaf || m.Name == x.node.Name():
			plan.Nodes = append(plan.Nodes, m.Name)
		case leavesLeft > 0:
			plan.Nodes = append(plan.Nodes, m.Name)
			leavesLeft--
		default:
			reports[m.Name] = backlog.Report{Incomplete: backlog.NotQueried}
		}
	}
	ask := func(ctx context.Context, node string) (backlog.Report, error) {
		return friend.Of(x.node).Status().AskBacklog(ctx, node, group)
	}
	for r := range fanout.Run(ctx, plan, ask) {
		if r.Err != nil {
			r.Value = unanswered(r.Err)
		}
		reports[r.Node] = r.Value
	}
	return backlog.Summarize(reports)
}

func (e *evidence) backlog() backlog.Summary {
	reports := make(map[string]backlog.Report)
	for _, n := range e.nodes {
		switch {
		case n.Status == cluster.Left:
		case !n.alive():
			reports[n.Name] = backlog.Report{Incomplete: backlog.Offline}
		case n.Report != nil:
			reports[n.Name] = n.Report.Backlog
		case n.skipped:
			reports[n.Name] = backlog.Report{Incomplete: backlog.NotQueried}
		default:
			reports[n.Name] = unanswered(n.err)
		}
	}
	return backlog.Summarize(reports)
}

func unanswered(err error) backlog.Report {
	if lacksMessaging(err) { // such a node has no outbox
		return backlog.Report{}
	}
	return backlog.Report{Incomplete: backlog.NoResponse}
}

// lacksMessaging reports whether err means that a node advertises no messaging endpoint, as opposed to one that this
// node may not use.
func lacksMessaging(err error) bool {
	lookup, ok := errors.AsType[*cluster.LookupError](err)
	return ok && errors.Is(lookup, cluster.ErrNoService) && lookup.Elsewhere == ""
}
