package pubsub

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/unicast"
)

const (
	// The changes within a gap are gathered. It grows with the publishers, so that a node sends
	// fewer than 2,000 notifications a second.
	minGap          = 10 * time.Millisecond
	gapPerPublisher = 500 * time.Microsecond

	maxLapsed = 1024
)

// watcher is a publisher that is notified of this node's changes.
type watcher struct {
	contact
	confirmed uint64 // the revision that it is known to have
	notifying bool
}

// Known blocks until every publisher among the live members sends to this subscription. The guarantee extends
// to nodes that publish for the first time later, unless their receipt lists this node or a rendezvous node in
// Lacking. Call Known after the node has joined the cluster.
//
// Known normally takes a few round trips. If a publisher has crashed, Known waits until it is marked as
// failed. During this node's first 40 s, it also waits for a crashed rendezvous node. If ctx is done first, the error
// lists the nodes that have not responded, and the subscription remains active.
func (s *Subscription) Known(ctx context.Context) error {
	x := &s.t.interest
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	defer context.AfterFunc(s.ctx, func() { cancel(ErrClosed) })()

	// Nothing announces the end of a lease or the failure of a publisher, so it also looks by itself.
	poll := await.Backoff{Min: 15 * time.Millisecond, Max: 120 * time.Millisecond}
	for s.ctx.Err() == nil {
		var news <-chan struct{}
		missing := x.introduce(ctx)
		if missing == nil {
			// The publishers are known now, and each must confirm the revision.
			missing, news = x.unconfirmed(s.revision)
		}
		if missing == nil {
			return nil
		}
		if !wait(ctx, news, poll.Next()) {
			return fmt.Errorf("pubsub: the subscription to %q is not confirmed by %s: %w", s.pattern, nameSome(missing), context.Cause(ctx))
		}
	}
	return fmt.Errorf("pubsub: the subscription to %q is %w", s.pattern, ErrClosed)
}

// unconfirmed returns the publishers that may lack revision.
func (x *interest) unconfirmed(revision uint64) (names []string, news <-chan struct{}) {
	x.mu.Lock()
	defer x.mu.Unlock()
	x.reviveLapsedLocked()
	for _, w := range x.watchers {
		if w.confirmed < revision && x.locate(&w.contact).mayBeAlive() {
			names = append(names, w.name)
		}
	}
	if slices.ContainsFunc(x.leases, func(l lease) bool { return l.revision < revision && time.Now().Before(l.until) }) {
		names = append(names, "an observer")
	}
	return names, x.progress.Next()
}

// watchLocked registers a publisher, if there is room. x.mu is held.
func (x *interest) watchLocked(publisher instance) bool {
	if x.watchers[publisher] != nil {
		return true
	}
	if !admits(x.Topics, x.watchers, publisher) {
		return false
	}
	w := &watcher{contact: x.hearOf(publisher)}
	x.watchers[publisher] = w
	if len(x.selectors) > 0 {
		// Known needs a confirmation from this publisher too.
		x.startNotifyingLocked(w)
	}
	return true
}

// sweepLocked retires the publishers that are gone, and forgets newcomers that are gone or that gossip has spread.
// x.mu is held.
func (x *interest) sweepLocked() {
	if time.Since(x.swept) < time.Second {
		return
	}
	x.swept = time.Now()
	for _, w := range x.watchers {
		if x.locate(&w.contact) == left {
			x.retireLocked(w)
		}
	}
	maps.DeleteFunc(x.newcomers, func(_ instance, n *contact) bool {
		return time.Since(n.heard) > newcomerTime || x.locate(n) == left
	})
}

// retireLocked stops notifying a publisher that counts as left. x.mu is held.
//
// One that this node has only forgotten, or never listed, may still run, as a laptop does after a long sleep.
// It has seen no fault and relies on being notified. So it becomes lapsed: it is watched again once it is listed.
func (x *interest) retireLocked(w *watcher) {
	if x.watchers[w.instance] != w {
		// The sweep and the notifying goroutine both retire, and the other one was first.
		return
	}
	delete(x.watchers, w.instance)
	if x.hasEnded(w.contact) {
		return
	}
	if x.lapsed == nil {
		x.lapsed = make(map[string]contact)
		x.tasks.Start(x.awaitLapsed)
	}
	if len(x.lapsed) >= maxLapsed {
		oldest := slices.MinFunc(slices.Collect(maps.Values(x.lapsed)), func(a, b contact) int { return a.heard.Compare(b.heard) })
		delete(x.lapsed, oldest.name)
	}
	w.heard = time.Now()
	x.lapsed[w.name] = w.contact
}

// hasEnded reports whether c has said goodbye, or has been replaced by another instance.
func (x *interest) hasEnded(c contact) bool {
	m, ok := x.node.Member(c.name)
	if m.Instance == c.id {
		return ok && m.Status == cluster.Left
	}
	return ok && c.listed
}

// awaitLapsed follows the members until no publisher is lapsed.
func (x *interest) awaitLapsed() {
	for await.Sleep(x.notifying, 10*minGap) {
		news := x.node.GroupsChanged()
		x.mu.Lock()
		x.reviveLapsedLocked()
		if len(x.lapsed) == 0 {
			x.lapsed = nil
			x.mu.Unlock()
			return
		}
		x.mu.Unlock()
		select {
		case <-news:
		case <-x.notifying.Done():
		}
	}
}

// reviveLapsedLocked watches the lapsed publishers that are listed as alive. x.mu is held.
func (x *interest) reviveLapsedLocked() {
	for name, c := range x.lapsed {
		if x.presenceOf(c.instance) == alive {
			x.watchLocked(c.instance)
			x.startNotifyingLocked(x.watchers[c.instance]) // also of the end of the last subscription
			delete(x.lapsed, name)
		} else if x.hasEnded(c) {
			delete(x.lapsed, name)
		}
	}
}

func (x *interest) startNotifyingLocked(w *watcher) {
	if !w.notifying {
		w.notifying = x.tasks.Start(func() { x.notify(w) })
	}
}

// notify runs until w has the latest revision or is retired.
func (x *interest) notify(w *watcher) {
	retry := newBackoff()
	for {
		x.mu.Lock()
		revision := x.revision
		presence := x.locate(&w.contact)
		pause := minGap + time.Duration(len(x.watchers))*gapPerPublisher
		if presence == left {
			x.retireLocked(w)
		}
		w.notifying = presence != left && w.confirmed < revision
		done := !w.notifying
		x.mu.Unlock()
		if done {
			return
		}

		if presence == alive && x.confirm(w, revision) {
			retry.Reset()
		} else {
			// The publisher is down, not listed yet, or has not confirmed.
			pause = retry.Next()
		}
		if !await.Sleep(x.notifying, pause) {
			return
		}
	}
}

// confirm tells w of a revision, and reports whether w has fetched it.
func (x *interest) confirm(w *watcher, revision uint64) bool {
	x.count.notified.Add(1)
	_, err := x.call(x.notifying, w.instance, codec.TopicCall{Op: codec.TopicNotify, Number: revision})
	if err != nil && !errors.Is(err, unicast.ErrNoListener) { // a node that has closed its topics publishes no more
		return false
	}
	x.mu.Lock()
	defer x.mu.Unlock()
	w.confirmed = revision
	x.progress.Notify()
	return true
}
