package pubsub

import (
	"cmp"
	"context"
	"slices"
	"sync"

	"github.com/parley-mesh/parley/internal/monitor/census"
	"github.com/parley-mesh/parley/internal/monitor/meter"
)

// This file contains the deprecated API.

// Census queries the given nodes for their subscriptions, or all members if none are given. A topic restricts
// the result to the subscriptions that match it. The result is sorted, and includes an entry with Err for each
// node that may have subscriptions and did not respond before ctx was done.
//
// Deprecated:
// Internal to Parley. A [Receipt] describes the recipients of a message, and "parley
// subscriptions" lists the cluster's subscriptions.
func (t *Topics) Census(ctx context.Context, topic string, nodes ...string) []census.Entry {
	if len(nodes) == 0 {
		// A leaf may know only some of the other leaves, so fetch all their records from a home first. If that fails,
		// query only the leaves that are already known.
		_ = t.deps.fetcher.FetchServices(ctx, "", "")
		nodes = t.possibleSubscribers()
	}
	results := make([][]census.Entry, len(nodes))
	var asking sync.WaitGroup
	slots := make(chan struct{}, maxCensusCalls)
	for i, node := range nodes {
		slots <- struct{}{}
		asking.Go(func() {
			defer func() { <-slots }()
			results[i] = t.censusOf(ctx, node, topic)
		})
	}
	asking.Wait()
	all := slices.Concat(results...)
	slices.SortFunc(all, func(a, b census.Entry) int {
		return cmp.Or(cmp.Compare(a.Pattern, b.Pattern), cmp.Compare(a.Group, b.Group), cmp.Compare(a.Node, b.Node))
	})
	return all
}

// Usage returns the limits of t, with their current usage. For queue limits, it reports the fullest queue.
//
// Deprecated:
// Internal to Parley. Use parley.Node.Limits.
func (t *Topics) Usage() []meter.Limit {
	_, patternBytes := t.interest.size()
	t.sub.mu.Lock()
	defer t.sub.mu.Unlock()
	t.pub.mu.Lock()
	defer t.pub.mu.Unlock()
	_, fullest := t.sub.fullestLocked()
	for _, p := range t.pub.peers {
		fullest = max(fullest, p.unsentBytes)
	}
	for _, q := range t.pub.groups {
		fullest = max(fullest, q.fullest())
	}
	return []meter.Limit{
		meter.Count("topic_patterns", len(t.sub.entries), MaxPatterns, ""),
		meter.Bytes("topic_pattern_bytes", patternBytes, t.interest.maxBytes(), ""),
		meter.Count("topic_kept", t.pub.kept.count, MaxKept, ""),
		meter.Bytes("topic_kept_bytes", t.pub.kept.bytes, MaxKeptBytes, ""),
		meter.Bytes("topic_queue_bytes", fullest, t.cfg.QueueBytes, ""),
	}
}
