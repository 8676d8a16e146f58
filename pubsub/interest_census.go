package pubsub

import (
	"context"
	"errors"
	"maps"
	"slices"

	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/messaging/pattern"
	"github.com/parley-mesh/parley/internal/monitor/census"
	"github.com/parley-mesh/parley/unicast"
)

const maxCensusCalls = 128

// possibleSubscribers returns the members that advertise Service, including failed ones. It appends all other live
// members, because a new subscriber's advertisement may not have arrived yet.
func (t *Topics) possibleSubscribers() (nodes []string) {
	others := make(map[string]bool)
	for _, m := range t.node.Members() {
		_, offers := m.Services[Service]
		switch {
		case m.Status == cluster.Left:
		case offers, m.Stale && m.Status == cluster.Failed:
			// A failed member whose metadata is outdated is included too, because it may have advertised Service
			// without this node seeing it.
			nodes = append(nodes, m.Name)
		case m.Status == cluster.Alive:
			others[m.Name] = true
		}
	}
	return slices.AppendSeq(nodes, maps.Keys(others))
}

func (t *Topics) censusOf(ctx context.Context, node, topic string) (entries []census.Entry) {
	selectors, err := t.selectorsOf(ctx, node)
	if err != nil {
		return []census.Entry{{Node: node, Err: err}}
	}
	for _, s := range selectors {
		if topic == "" || pattern.Match(s.Pattern, topic) {
			entries = append(entries, census.Entry{Node: node, Pattern: s.Pattern, Group: s.Group, Denied: t.excludes(node, s.Group, topic)})
		}
	}
	return entries
}

// selectorsOf returns the subscriptions of a node. It sends TopicLease, which every release supports and which does not
// register this node as a publisher.
func (t *Topics) selectorsOf(ctx context.Context, node string) ([]codec.TopicSelector, error) {
	if node == t.node.Name() && !t.node.IsObserver() {
		t.interest.mu.Lock()
		defer t.interest.mu.Unlock()
		return t.interest.addedSinceLocked(0), nil
	}
	mailbox, err := t.node.Lookup(node, unicast.ServiceRep)
	if errors.Is(err, cluster.ErrNoService) {
		return nil, nil // a node without a Messenger cannot subscribe
	}
	if err != nil {
		return nil, err
	}
	reply, err := t.call(ctx, instance{node, mailbox.Instance}, codec.TopicCall{Op: codec.TopicLease})
	if errors.Is(err, unicast.ErrNoListener) {
		return nil, nil // the node does not run pub/sub
	}
	if err != nil {
		return nil, err
	}
	in, err := parseInterest(reply)
	return in.Selectors, err
}

// excludes reports whether this node's policy bars node from group or from subscribing to topic. An empty group or
// topic is not checked.
func (t *Topics) excludes(node, group, topic string) bool {
	if t.node.Identity() == nil || node == t.node.Name() {
		return false
	}
	return topic != "" && !t.node.AllowsMember(node, "subscribe", topic) || group != "" && !t.node.MayEnter(node, group)
}
