package pubsub

import (
	"context"
	"slices"
	"strings"

	"github.com/parley-mesh/parley/internal/messaging/fanout"
	"github.com/parley-mesh/parley/unicast"
)

// admitAcked waits until the subscribers of topic have capacity for another Acked message. If the message is shed
// instead, admitAcked returns nil and lists all of them as failed in r.
func (x *publisher) admitAcked(ctx context.Context, topic string, r *Receipt) *fanout.Call {
	nodes, groups := x.knownReceivers(topic)
	targets := slices.Concat(nodes, groups)
	slices.Sort(targets)
	audience := "*" // large sets of subscribers overlap and change often, so they share one limit
	if len(targets) <= fanout.DefaultParallel {
		audience = strings.Join(targets, ",")
	}
	call, err := x.limit.Admit(ctx, audience, topic, targets, ackTimeout)
	if err != nil {
		r.Nodes, r.Groups = len(nodes), len(groups)
		for _, target := range targets {
			r.fail(target, failure(target, unicast.NotDelivered, err))
		}
	}
	return call
}

func (x *publisher) knownReceivers(topic string) (nodes, groups []string) {
	x.mu.Lock()
	defer x.mu.Unlock()
	if x.closed || CheckTopic(topic) != nil {
		return nil, nil
	}
	x.syncMembersLocked()
	to := x.routeLocked(topic)
	for _, p := range to.peers {
		nodes = append(nodes, p.name)
	}
	for _, g := range to.groups {
		groups = append(groups, g.name)
	}
	return nodes, groups
}
