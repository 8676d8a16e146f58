package pubsub

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"sync"

	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/internal/messaging/pattern"
	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
	"github.com/parley-mesh/parley/internal/wiring"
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

func (t *Topics) censusOf(ctx context.Context, node, topic string) (entries []censusEntry) {
	selectors, err := t.selectorsOf(ctx, node)
	if err != nil {
		return []censusEntry{{Node: node, Err: err}}
	}
	for _, s := range selectors {
		if topic == "" || pattern.Match(s.Pattern, topic) {
			entries = append(entries, censusEntry{Node: node, Pattern: s.Pattern, Group: s.Group, Denied: t.excludes(node, s.Group, topic)})
		}
	}
	return entries
}

// selectorsOf returns the subscriptions of a node. It sends TopicLease, which does not
// register this node as a publisher.
func (t *Topics) selectorsOf(ctx context.Context, node string) ([]wirefmt.TopicSelector, error) {
	if node == t.node.Name() && !t.node.IsObserver() {
		t.interest.mu.Lock()
		defer t.interest.mu.Unlock()
		return t.interest.allSelectorsLocked(), nil
	}
	mailbox, err := t.node.Lookup(node, unicast.ServiceRep)
	if errors.Is(err, cluster.ErrNoService) {
		return nil, nil // a node without a Messenger cannot subscribe
	}
	if err != nil {
		return nil, err
	}
	reply, err := t.call(ctx, instance{node, mailbox.Instance}, wirefmt.TopicCall{Op: wirefmt.TopicLease})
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

// Census queries the given nodes for their subscriptions, or all members if none are given. A topic restricts
// the result to the subscriptions that match it. The result is sorted, and includes an entry with Err for each
// node that may have subscriptions and did not respond before ctx was done. An entry for the node "*" stands for the
// nodes that could not be looked up.
func (a topicsAPI) Census(ctx context.Context, topic string, nodes ...string) []censusEntry {
	var gap error
	if len(nodes) == 0 {
		// A leaf may know only some of the other leaves, so fetch all their records from a home first. If that fails,
		// query only the leaves that are already known.
		gap = a.t.node.FetchServices(ctx, "", "")
		nodes = a.t.possibleSubscribers()
	}
	results := make([][]censusEntry, len(nodes))
	var asking sync.WaitGroup
	slots := make(chan struct{}, maxCensusCalls)
	for i, node := range nodes {
		slots <- struct{}{}
		asking.Go(func() {
			defer func() { <-slots }()
			results[i] = a.t.censusOf(ctx, node, topic)
		})
	}
	asking.Wait()
	all := slices.Concat(results...)
	if errors.Is(gap, wiring.ErrPartialView) {
		all = append(all, censusEntry{Node: "*", Err: gap})
	}
	slices.SortFunc(all, func(a, b censusEntry) int {
		return cmp.Or(cmp.Compare(a.Pattern, b.Pattern), cmp.Compare(a.Group, b.Group), cmp.Compare(a.Node, b.Node))
	})
	return all
}

// censusEntry represents one node's subscriptions with one pattern and group, or a node whose subscriptions are unknown.
type censusEntry struct {
	Node    string
	Pattern string
	Group   string // with its "@"; empty outside of groups
	Denied  bool   // the asking node's policy excludes the subscriber
	Err     error  // why the node did not answer; then only Node is set
}
