package pubsub

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/internal/await"
)

const (
	// The intervals between sweeps in sweepLocked, and between polls in Known, grow with the number of publishers. That
	// keeps the CPU share of these scans constant.
	sweepGapPerPublisher = 10 * time.Millisecond
	pollGapPerPublisher  = 20 * time.Microsecond

	maxLapsed = 1024
)

// A watcher is a publisher that is notified when this node's subscriptions change.
type watcher struct {
	contact
	needed    uint64 // the revision of this node's subscriptions that the publisher must fetch
	confirmed uint64 // the revision that the publisher is known to have

	fetched chan struct{} // closed when the publisher first fetches this node's subscriptions
}

// Known blocks until every publisher among the live members sends to this subscription. The guarantee extends
// to nodes that publish for the first time later, unless their receipt lists this node, a rendezvous node or a
// home in Lacking. Call Known after the node has joined the cluster.
//
// Known normally takes a few round trips, but longer if thousands of publishers must connect. If a publisher or a home
// has crashed, Known waits until it is marked as failed. During this node's first 40 s, it also waits for a crashed
// rendezvous node. On a leaf that has lost its homes, it waits until one is back. If ctx is done first, the error lists
// the nodes that have not responded, and the subscription remains active.
func (s *Subscription) Known(ctx context.Context) error {
	x := &s.t.interest
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	defer context.AfterFunc(s.ctx, func() { cancel(ErrClosed) })()

	// Poll in addition to waiting for progress, because nothing signals that a lease has expired or a publisher has
	// failed.
	poll := await.Backoff{Min: 15 * time.Millisecond, Max: 120 * time.Millisecond}
	request := x.requestFor(s)
	for s.ctx.Err() == nil {
		missing, progress := x.pendingSearch(request)
		if missing == nil && x.needsIntroduction() {
			missing = x.introduce(ctx)
		}
		if missing == nil {
			missing, progress = x.unconfirmedBy(s.revision)
		}
		if missing == nil {
			return nil
		}
		await.Sleep(ctx, time.Duration(len(missing)-1)*pollGapPerPublisher)
		if !wait(ctx, progress, poll.Next()) {
			return fmt.Errorf("pubsub: the subscription to %q is not confirmed by %s: %w", s.pattern, abbreviateNames(missing), context.Cause(ctx))
		}
	}
	return fmt.Errorf("pubsub: the subscription to %q is %w", s.pattern, ErrClosed)
}

func (x *interest) unconfirmedBy(revision uint64) (names []string, progress <-chan struct{}) {
	x.mu.Lock()
	defer x.mu.Unlock()
	x.reviveLapsedLocked()
	for w := range x.unconfirmed {
		if w.confirmed < min(w.needed, revision) && x.locate(&w.contact).mayBeAlive() {
			names = append(names, w.name)
		}
	}
	if slices.ContainsFunc(x.leases, func(l lease) bool { return l.revision < revision && time.Now().Before(l.until) }) {
		names = append(names, "an observer")
	}
	return names, x.progress.Next()
}

type watchKind bool

const (
	allChanges      watchKind = false
	matchingChanges watchKind = true // only changes that the topic directory matches with the publisher's topics
)

// watcherLocked returns a registered publisher, or nil. x.mu is held.
func (x *interest) watcherLocked(publisher instance) *watcher {
	return cmp.Or(x.watchers[publisher], x.selective[publisher])
}

// watchLocked registers a publisher for notifications, or changes which notifications it receives. It fails if admit
// rejects the publisher. x.mu is held.
func (x *interest) watchLocked(publisher instance, kind watchKind) (*watcher, error) {
	w := x.watcherLocked(publisher)
	if w == nil {
		if err := x.admit(len(x.watchers)+len(x.selective), x.watcherIDs, publisher); err != nil {
			return nil, err
		}
		w = &watcher{contact: x.newContact(publisher), fetched: make(chan struct{})}
		x.watcherIDs.add(publisher)
	}
	switch {
	case kind == matchingChanges:
		delete(x.watchers, publisher)
		x.selective[publisher] = w
	case x.watchers[publisher] == nil:
		delete(x.selective, publisher)
		x.watchers[publisher] = w
		if len(x.selectors) > 0 {
			// Known needs a confirmation from this publisher too.
			x.requireLocked(w, x.revision)
		}
	}
	return w, nil
}

// sweepLocked unregisters the publishers that have left. It also deletes the subscribers in x.newcomers that have left
// or are older than newcomerTime. It does nothing if it ran recently. x.mu is held.
func (x *interest) sweepLocked() {
	if time.Since(x.swept) < time.Second+time.Duration(len(x.selective))*sweepGapPerPublisher {
		return
	}
	x.swept = time.Now()
	for _, watchers := range []map[instance]*watcher{x.watchers, x.selective} {
		for _, w := range watchers {
			if x.locate(&w.contact) == left {
				x.retireLocked(w)
			}
		}
	}
	for i, n := range x.newcomers {
		if time.Since(n.seen) > newcomerTime || x.locate(n) == left {
			delete(x.newcomers, i)
			x.newcomerIDs.remove(i)
		}
	}
}

// retireLocked stops notifying a publisher that is considered to have left. x.mu is held.
//
// A publisher that is merely missing from the member list may still be running, like a laptop after a long sleep, and
// may still rely on notifications. Such a publisher is kept in x.lapsed, and is registered again when it reappears.
func (x *interest) retireLocked(w *watcher) {
	if x.watcherLocked(w.instance) != w {
		return
	}
	// Publishers in x.selective need no entry in x.lapsed, because the topic directory tells them of the changes that
	// they miss.
	isSelective := x.selective[w.instance] != nil
	delete(x.watchers, w.instance)
	delete(x.selective, w.instance)
	x.watcherIDs.remove(w.instance)
	if isSelective || x.hasExited(w.contact) {
		return
	}
	if x.lapsed == nil {
		x.lapsed = make(map[string]contact)
		x.tasks.Start(x.awaitLapsed)
	}
	if len(x.lapsed) >= maxLapsed {
		oldest := slices.MinFunc(slices.Collect(maps.Values(x.lapsed)), func(a, b contact) int { return a.seen.Compare(b.seen) })
		delete(x.lapsed, oldest.name)
	}
	w.seen = time.Now()
	x.lapsed[w.name] = w.contact
}

func (x *interest) hasExited(c contact) bool {
	m, ok := x.node.Member(c.name)
	if m.Instance == c.id {
		return ok && m.Status == cluster.Left
	}
	return ok && c.listed
}

func (x *interest) awaitLapsed() {
	for await.Sleep(x.notifying, 10*minGap) {
		changed := x.node.GroupsChanged()
		x.mu.Lock()
		x.reviveLapsedLocked()
		if len(x.lapsed) == 0 {
			x.lapsed = nil
			x.mu.Unlock()
			return
		}
		x.mu.Unlock()
		select {
		case <-changed:
		case <-x.notifying.Done():
		}
	}
}

// reviveLapsedLocked re-registers the publishers in x.lapsed that have reappeared as live members. x.mu is held.
func (x *interest) reviveLapsedLocked() {
	for name, c := range x.lapsed {
		if x.presenceOf(c.instance) == alive {
			if w, err := x.watchLocked(c.instance, allChanges); err == nil {
				x.requireLocked(w, x.revision) // the publisher must also learn of removed subscriptions
			}
			delete(x.lapsed, name)
		} else if x.hasExited(c) {
			delete(x.lapsed, name)
		}
	}
}
