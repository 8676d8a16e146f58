package pubsub

import (
	"context"
	"maps"
	"slices"
	"time"

	"github.com/parley-mesh/parley/internal/messaging/pattern"
	"github.com/parley-mesh/parley/internal/wiring"
	"github.com/parley-mesh/parley/unicast"
)

// In a cluster with leaves, a subscriber declares (registers) its patterns with the topic directory. After each
// subscription change, it asks the directory which publishers have matching topics. A publishing leaf is notified only
// of the changes that match its topics.

// publisherSearch tracks a subscriber's queries to the topic directory. interest.mu guards it.
type publisherSearch struct {
	isRunning bool
	interrupt context.CancelFunc // cancels the current retry; may be nil
	declared  uint64             // the latest revision sent to the directory
	summary   map[string]uint64  // covers the declared patterns; only searchPublishers uses it
	rebuilt   uint64             // the revision at which summary was last built from all selectors

	changed             map[string]uint64 // the patterns to search for, with the revision that their publishers need
	requested, finished uint64            // sequence numbers of the latest search requested and the latest one completed
	lacking             []string
}

// requestSearchLocked schedules a directory search for the publishers that match selectors. Those publishers are then
// notified until they have the given revision of this node's subscriptions. x.mu is held.
func (x *interest) requestSearchLocked(revision uint64, selectors ...selector) {
	s := &x.search
	if s.changed == nil {
		s.changed = make(map[string]uint64)
	}
	for _, sel := range selectors {
		s.changed[sel.pattern] = max(s.changed[sel.pattern], revision)
	}
	if len(s.changed) > MaxPatterns {
		summarizePatterns(s.changed)
	}
	s.requested++
	if s.interrupt != nil {
		s.interrupt()
	}
	if !s.isRunning {
		s.isRunning = x.tasks.Start(x.searchPublishers)
	}
}

func summarizePatterns(patterns map[string]uint64) {
	pattern.Summarize(patterns, wiring.MaxDeclaredPatterns, wiring.MaxDeclaredBytes)
}

func (x *interest) searchPublishers() {
	s := &x.search
	timeouts, retry := newSearchTimeouts(), newBackoff()
	isFlat := x.directory.View().IsFlat
	x.mu.Lock()
	defer x.mu.Unlock()
	for isRetry := false; s.finished < s.requested && x.ctx.Err() == nil; {
		ctx, cancel := context.WithCancel(x.ctx)
		if isRetry {
			// Let a new subscription change cancel this retry. Otherwise the responsive homes would not see that change
			// until the query to an unresponsive home timed out.
			s.interrupt = cancel
		}
		isRetry = !x.searchOnceLocked(ctx, timeouts.Next(), isFlat)
		x.mu.Unlock()
		if isRetry {
			retry.Sleep(ctx)
		} else {
			timeouts.Reset()
			retry.Reset()
		}
		x.mu.Lock()
		s.interrupt = nil
		cancel()
	}
	s.isRunning = false
}

// searchOnceLocked queries the directory and reports whether the response was complete. It releases x.mu during the
// query.
func (x *interest) searchOnceLocked(ctx context.Context, timeout time.Duration, isFlat bool) bool {
	s := &x.search
	request, revision, changed := s.requested, x.revision, s.changed
	s.changed = make(map[string]uint64)
	mustDeclare := s.declared < revision && !isFlat
	if mustDeclare {
		x.updateSummaryLocked()
	}
	x.mu.Unlock()
	if mustDeclare {
		summarizePatterns(s.summary)
		s.summary = maps.Collect(maps.All(s.summary)) // a map, and its clones, keep the capacity of deleted entries
		x.directory.DeclarePatterns(revision, maps.Clone(s.summary))
	}
	summarizePatterns(changed)
	result := x.directory.Find(ctx, wiring.TopicQuery{Patterns: slices.Collect(maps.Keys(changed)), Timeout: timeout})
	x.mu.Lock()

	var needed uint64
	for _, revision := range changed {
		needed = max(needed, revision)
	}
	x.notifyMatchesLocked(result, needed)
	if isFlat || result.IsCutOff && ctx.Err() == nil {
		// No home can report which publishers match, so notify the known publishers directly, regardless of their
		// topics.
		for _, w := range x.selective {
			if w.needed < needed && (isFlat || x.presenceOf(w.instance) == alive) {
				x.requireLocked(w, needed)
			}
		}
	}
	if result.IsCutOff && ctx.Err() == nil {
		for _, i := range x.neighbors(unicast.ServiceRep) {
			if x.watcherLocked(i) == nil {
				_, _ = x.watchLocked(i, allChanges) // watchLocked logs a rejection
			}
		}
	}
	s.lacking = result.Missing
	if len(result.Missing) > 0 {
		for p, revision := range changed {
			s.changed[p] = max(s.changed[p], revision)
		}
		return false
	}
	s.finished = request
	x.progress.Notify()
	return true
}

// updateSummaryLocked adds the patterns that other nodes see to the summary, with the revision of the latest
// subscription to each. x.mu is held.
//
// Only a rebuild drops removed patterns. A set that fits in a declaration is rebuilt for every change. A larger set,
// whose summary matches extra topics anyway, is rebuilt less often, so that the cost of a change stays constant.
func (x *interest) updateSummaryLocked() {
	s := &x.search
	if s.rebuilt == 0 || x.isHidden || uint64(len(x.selectors)) <= (x.revision-s.rebuilt)*wiring.MaxDeclaredPatterns {
		s.summary, s.rebuilt, s.declared = make(map[string]uint64), x.revision, 0
	}
	_, changes := x.changesSinceLocked(s.declared)
	for _, c := range changes {
		if !x.isHidden && c.Revision > s.summary[c.Pattern] {
			s.summary[c.Pattern] = c.Revision
		}
	}
	s.declared = x.revision
}

func (x *interest) notifyMatchesLocked(result wiring.TopicResult, revision uint64) {
	for _, p := range result.Publishers {
		i := instance{p.Name, p.ID}
		w := x.watcherLocked(i)
		if w == nil {
			w, _ = x.watchLocked(i, matchingChanges) // watchLocked logs a rejection
		}
		if w != nil {
			x.requireLocked(w, revision)
		}
	}
	if result.Lease > 0 {
		// An observer may be using a cached list of subscribers that omits this node. Record its lease under revision
		// 0, which precedes every subscription, so that every Known call waits for the lease to expire.
		x.addLeaseLocked(0, min(result.Lease, maxLease))
	}
}

func (x *interest) requestFor(s *Subscription) uint64 {
	era := x.directory.View().Era
	x.mu.Lock()
	defer x.mu.Unlock()
	if s.era != era {
		// Search again, because the previous search may have run before this node joined the cluster.
		s.era = era
		x.requestSearchLocked(s.revision, s.selectors()...)
	}
	return x.search.requested
}

// pendingSearch returns the homes and members that a search request is still waiting for, and a channel that signals
// progress. It returns nil if the request has finished.
func (x *interest) pendingSearch(request uint64) (names []string, progress <-chan struct{}) {
	x.mu.Lock()
	defer x.mu.Unlock()
	if x.search.finished >= request {
		return nil, nil
	}
	return lackingNames(x.search.lacking), x.progress.Next()
}

// needsIntroduction reports whether this node must call the rendezvous nodes, because the topic directory may not know
// every publisher.
func (x *interest) needsIntroduction() bool {
	view := x.directory.View()
	return !view.IsLeaf || !view.HasHomes || view.HasOpaqueNodes
}

// watchUndeclaredLeaves registers as a publisher every leaf that has not declared its topics, because any
// of them may publish. It returns the homes and members that have not responded.
func (x *interest) watchUndeclaredLeaves(ctx context.Context) (missing []string) {
	if !x.directory.View().HasOpaqueNodes {
		return nil
	}
	result := x.directory.Find(ctx, wiring.TopicQuery{Undeclared: true, Timeout: newSearchTimeouts().Max})
	x.mu.Lock()
	defer x.mu.Unlock()
	for _, p := range result.Publishers {
		_, _ = x.watchLocked(instance{p.Name, p.ID}, allChanges) // watchLocked logs a rejection
	}
	return result.Missing
}

// findAllPublishers queries the topic directory on behalf of a subscriber that cannot use the directory. That
// subscriber would otherwise miss the leaves that publish, because they do not register with the rendezvous nodes.
func (x *interest) findAllPublishers(ctx context.Context, subscriber instance) (wiring.TopicResult, error) {
	view := x.directory.View()
	if !view.HasHomes || view.IsLeaf {
		return wiring.TopicResult{}, nil
	}
	// Return an error, so that the subscribing leaf retries, until this node has received the leaf's advertisement of
	// Service. Future publishers discover the leaf through that advertisement.
	if m, ok := x.node.Member(subscriber.name); !ok || m.Leaf {
		if offer, err := x.node.Lookup(subscriber.name, Service); err != nil || offer.Instance != subscriber.id {
			return wiring.TopicResult{}, notListed(subscriber)
		}
	}
	return x.directory.Find(ctx, wiring.TopicQuery{Patterns: []string{"*"}, Timeout: 2 * newSearchTimeouts().Min}), nil
}
