package agent

import (
	"context"
	"strings"
	"sync"

	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/pubsub"
)

// Subscriptions asks all members for their subscriptions. If topic is set, it returns only the subscriptions that
// match it.
func (n *Node) Subscriptions(ctx context.Context, topic string) ([]api.Subscription, error) {
	if err := pubsub.CheckTopic(topic); topic != "" && err != nil {
		return nil, api.NewFault(api.CodeUsage, "", "the "+err.Error(), err)
	}
	return n.subscriptionsAt(ctx, topic), nil
}

// subscriptionsAt queries the given nodes, or all nodes if none are given. It waits for responses for up to half of
// the time left in ctx.
func (n *Node) subscriptionsAt(ctx context.Context, topic string, nodes ...string) (all []api.Subscription) {
	asking, cancel := await.Share(ctx, 0.5)
	defer cancel()
	var silent []api.Subscription
	for _, e := range friend.Of(n.parts.Topics).Census(asking, topic, nodes...) {
		s := api.Subscription{Pattern: e.Pattern, Node: e.Node, Group: strings.TrimPrefix(e.Group, "@")}
		if e.Denied {
			s.Policy = api.PolicyDenied
		}
		if e.Err == nil {
			all = append(all, s)
			continue
		}
		s.Error = explain(asking, senderOf(n.Cluster), "ping", api.SendOptions{Node: e.Node}, e.Err).Why()
		silent = append(silent, s)
	}
	if topic != "" && n.Cluster.Identity() != nil {
		n.addSubscribersPolicies(ctx, topic, all)
	}
	return append(all, silent...)
}

// addSubscribersPolicies marks the subscriptions whose nodes would reject a publish from this node on topic.
func (n *Node) addSubscribersPolicies(ctx context.Context, topic string, all []api.Subscription) {
	ctx, cancel := await.Share(ctx, 0.75)
	defer cancel()
	rows := make(map[string][]int) // indexes into all, by node
	for i, s := range all {
		isOwn := s.Node == n.Cluster.Name() && !n.Cluster.IsObserver()
		if s.Policy == "" && !isOwn {
			rows[s.Node] = append(rows[s.Node], i)
		}
	}
	var asking sync.WaitGroup
	slots := make(chan struct{}, maxGroupQueries)
	for node, own := range rows {
		slots <- struct{}{}
		asking.Go(func() {
			defer func() { <-slots }()
			// An agent's reply to the listener query is empty if its policy rejects the kind and topic.
			reply, err := friend.Of(n.Mail).RequestReserved(ctx, node, queryTopic, queryBody(api.KindPublish, topic, ""))
			for _, i := range own {
				if err != nil {
					all[i].Policy = api.PolicyUnknown
				} else if len(reply) == 0 {
					all[i].Policy = api.PolicyRejected
				}
			}
		})
	}
	asking.Wait()
}
