package broadcast

import (
	"context"
	"maps"
	"slices"
	"time"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/fanout"
)

// downTimeout is how long an observer waits for the list of members that are down before it starts a query.
const downTimeout = 2 * time.Second

// queryAudience returns the nodes that a query is for: the members of group, or all members if group is empty. Unlike
// for a broadcast, that includes this node, and a group is not an error if its members are only down.
func (b *Broadcaster) queryAudience(ctx context.Context, group string) (live []string, unreached map[string]error, err error) {
	if group != "" {
		if err := codec.ValidGroup(group); err != nil {
			return nil, nil, err
		}
	}
	to, err := b.knownAudience(ctx, group)
	switch {
	case group == "" && err != nil:
		return nil, nil, err
	case b.isObserver():
		b.addDown(ctx, &to)
	case group == "":
		to.live[b.self] = true
	}
	switch {
	case len(to.live)+len(to.unreached) > 0:
		return slices.Sorted(maps.Keys(to.live)), to.unreached, nil
	case err == nil:
		return nil, nil, ErrAlone
	}
	return nil, nil, err
}

// knownAudience returns the other members, or those of a group. If a group has no live member, it returns the
// unreached members along with the error.
func (b *Broadcaster) knownAudience(ctx context.Context, group string) (audience, error) {
	if group == "" {
		if err := b.deps.tracker.AwaitTracked(ctx, ""); err != nil {
			return audience{}, err // a partial list would hide the nodes that are missed
		}
		live, unreached := b.members()
		return audience{"", live, unreached}, nil
	}
	to, err := b.audienceOf(ctx, group)
	if err != nil && b.deps.roster != nil {
		to.unreached = notAmong(nil, b.deps.roster.Expected(group, RestartWindow))
	}
	return to, err
}

// addDown asks a few members concurrently for the nodes that are down, and uses the first answer. It prefers members of
// the audience, so that other nodes see no traffic.
func (b *Broadcaster) addDown(ctx context.Context, to *audience) {
	candidates := to.live
	if len(candidates) == 0 {
		candidates = b.gossip.Recipients(mailboxService)
	}
	plan := fanout.Plan{Parallel: downQueries, Timeout: downTimeout}
	for node, hasMailbox := range candidates {
		if hasMailbox && len(plan.Nodes) < downQueries {
			plan.Nodes = append(plan.Nodes, node)
		}
	}
	fetch := func(ctx context.Context, member string) ([]string, error) { return b.fetchDown(ctx, member, to.group) }
	for r := range fanout.Run(ctx, plan, fetch) {
		if r.Err == nil {
			to.addListedDown(r.Node, r.Value)
			return
		}
	}
}
