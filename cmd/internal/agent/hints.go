package agent

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/messaging/pattern"
	"github.com/parley-mesh/parley/internal/protocol"
	"github.com/parley-mesh/parley/pubsub"
	"github.com/parley-mesh/parley/unicast"
)

// topicsQueryTopic is the topic for asking an agent which topics it listens to. queryBody builds the request. The reply
// is a list of patterns, each terminated by a zero byte.
const topicsQueryTopic = protocol.TopicListenerTopics

const (
	maxNearbyNodes  = 32 // nodes queried for one Miss
	maxNearbyTopics = 16 // patterns in one reply

	unsupportedQueryTTL = time.Hour // how long to remember that a peer does not support the query
)

// Nearby searches for likely intended receivers of a message that found none.
func (n *Node) Nearby(ctx context.Context, miss api.Miss) (near api.Nearby, _ error) {
	switch {
	case !miss.Accepted:
		near = n.findNearby(ctx, miss)
	case !n.Cluster.IsObserver(): // a temporary node cannot rate-limit across commands, so it does not search
		n.hintSearches.try(func() { near = n.findNearby(ctx, miss) })
	}
	return near, nil
}

func (n *Node) findNearby(ctx context.Context, miss api.Miss) (near api.Nearby) {
	if miss.Kind == api.KindPublish {
		near.Listener = n.findListener(ctx, miss.Topic)
		return near
	}
	receivers := []string{miss.Node}
	switch {
	case protocol.IsGroup(miss.Node):
		receivers, _ = n.Cluster.GroupMembers(miss.Node)
	case miss.Node == "": // a broadcast
		receivers = n.sample(unicast.ServiceRep)
	}
	if miss.Kind == "" || len(receivers) == 0 {
		near.Subscriber, near.InPlaceOfGroup = n.findSubscriptionGroup(ctx, miss), true
		return near
	}
	receivers = receivers[:min(len(receivers), maxNearbyNodes)]

	topics := n.listenedAt(ctx, receivers, miss)
	if slices.ContainsFunc(topics, func(p string) bool { return pattern.Match(p, miss.Topic) }) {
		return near // the topic is correct, and the error already explains the listener's problem
	}
	if protocol.IsGroup(miss.Node) {
		near.Topics = topics
	}
	if miss.Topic != api.DefaultTopic {
		near.Subscriber = n.findSubscriber(ctx, miss.Topic, receivers)
	}
	return near
}

// sample picks up to maxNearbyNodes nodes to query, starting with the preferred ones.
func (n *Node) sample(service string, preferred ...string) []string {
	nodes := slices.Clone(preferred)
	add := func(node string) {
		if len(nodes) < maxNearbyNodes && !slices.Contains(nodes, node) {
			nodes = append(nodes, node)
		}
	}
	if !n.Cluster.IsObserver() {
		add(n.Cluster.Name())
	}
	offers := friend.Of(n.Cluster).Recipients(service)
	// In a large fleet, skip the leaves. Querying an arbitrary few would cost them traffic and rarely help.
	if len(offers) > maxNearbyNodes {
		maps.DeleteFunc(offers, func(node string, _ bool) bool { return n.Cluster.IsLeaf(node) })
	}
	names := slices.Sorted(maps.Keys(offers))
	for _, node := range names {
		if offers[node] {
			add(node)
		}
	}
	for _, node := range names {
		add(node)
	}
	return nodes
}

func (n *Node) findListener(ctx context.Context, topic string) string {
	ctx, cancel := await.Share(ctx, 0.75)
	defer cancel()
	nodes := n.sample(unicast.ServiceRep)
	found := make(chan string, len(nodes))
	var asking sync.WaitGroup
	for _, node := range nodes {
		asking.Go(func() {
			reply := n.queryTopics(ctx, node, queryBody(api.KindSend, topic, ""))
			if string(reply) == topic+"\x00" {
				found <- node
				cancel()
			}
		})
	}
	asking.Wait()
	close(found)
	return <-found
}

func (n *Node) findSubscriber(ctx context.Context, topic string, preferred []string) (found api.Subscription) {
	for _, s := range n.subscriptionsAt(ctx, topic, n.sample(pubsub.Service, preferred...)...) {
		switch {
		case !isReachable(s):
		case slices.Contains(preferred, s.Node):
			return s
		default:
			found = cmp.Or(found, s)
		}
	}
	return found
}

// findSubscriptionGroup returns a subscription in the subscription group named by miss.Node, or in any group if
// miss.Node is empty. It prefers a subscription that matches the topic.
func (n *Node) findSubscriptionGroup(ctx context.Context, miss api.Miss) (found api.Subscription) {
	for _, s := range n.subscriptionsAt(ctx, "", n.sample(pubsub.Service)...) {
		switch {
		case !isReachable(s), s.Group == "", miss.Node != "" && miss.Node != "@"+s.Group:
		case pattern.Match(s.Pattern, miss.Topic):
			return s
		default:
			found = cmp.Or(found, s)
		}
	}
	return found
}

func isReachable(s api.Subscription) bool {
	return s.Error == "" && s.Policy != api.PolicyDenied && s.Policy != api.PolicyRejected
}

func (n *Node) listenedAt(ctx context.Context, nodes []string, miss api.Miss) []string {
	ctx, cancel := await.Share(ctx, 0.5)
	defer cancel()
	body := queryBody(miss.Kind, miss.Topic, api.SendOptions{Node: miss.Node}.Group())
	replies := make([][]string, len(nodes))
	var asking sync.WaitGroup
	for i, node := range nodes {
		asking.Go(func() {
			replies[i] = parseTopicsReply(n.queryTopics(ctx, node, body))
		})
	}
	asking.Wait()
	return slices.Compact(slices.Sorted(slices.Values(slices.Concat(replies...))))
}

// queryTopics returns a node's reply to a topics query, or nil. Services that embed Parley count each query as a
// message without a listener, which can trigger alerts, so they are not asked again for unsupportedQueryTTL.
func (n *Node) queryTopics(ctx context.Context, node string, body []byte) []byte {
	peer, err := n.Cluster.Lookup(node, unicast.ServiceRep)
	if err != nil {
		return nil
	}
	r := route{node: node, topic: topicsQueryTopic}
	if state := n.routes.get(r); state.instance == peer.Instance && time.Now().Before(state.until) {
		return nil
	}
	reply, err := friend.Of(n.Mail).RequestReserved(ctx, node, topicsQueryTopic, body)
	if errors.Is(err, unicast.ErrNoListener) {
		n.routes.set(r, routeState{instance: peer.Instance, until: time.Now().Add(unsupportedQueryTTL)})
	}
	return reply
}

// answerTopicsQuery replies with the queried topic if it has a listener, and otherwise with the patterns of all
// listeners. It reveals only topics that the policy allows the peer to use.
func (a *Agent) answerTopicsQuery(ctx context.Context, _ string, body []byte) (reply []byte, _ error) {
	kind, topic, group, ok := parseQuery(body)
	if !ok {
		return nil, nil
	}
	var patterns []string
	for _, p := range a.hub.Served(group) {
		switch {
		case pattern.Match(p, topic) && friend.Of(a.Mail).Allows(ctx, kind, topic):
			return []byte(topic + "\x00"), nil
		case friend.Of(a.Mail).Allows(ctx, kind, p):
			patterns = append(patterns, p)
		}
	}
	for _, p := range patterns[:min(len(patterns), maxNearbyTopics)] {
		reply = append(reply, p+"\x00"...)
	}
	return reply, nil
}

func parseTopicsReply(reply []byte) (patterns []string) {
	for p := range strings.SplitSeq(string(reply), "\x00") {
		if len(patterns) == maxNearbyTopics {
			break
		}
		if p != "" && codec.ValidTopic(p) == nil && pattern.Check(p) == nil {
			patterns = append(patterns, p)
		}
	}
	return patterns
}
