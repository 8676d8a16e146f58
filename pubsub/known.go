package pubsub

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/unicast"
)

const (
	leaseTime = time.Second // for which an observer uses fetched interest

	// The changes within a gap are gathered. It grows with the publishers, so that a node sends
	// fewer than 2,000 notifications a second.
	minGap          = 10 * time.Millisecond
	gapPerPublisher = 500 * time.Microsecond
)

// watcher is a publisher that is notified of this node's changes.
type watcher struct {
	contact
	confirmed uint64 // the revision that it is known to have
	notifying bool
}

// lease is the time until which an observer may use a revision.
type lease struct {
	revision uint64
	until    time.Time
}

// Known returns nil once all publishers among the live members send to the subscription. That includes
// nodes that publish later for the first time, unless their receipt lists this node or a witness as Lacking.
// Call it after the node has joined.
//
// It takes a few round trips. It waits for a crashed publisher until that is listed as failed,
// and in the first 40 s of this node also for a crashed witness.
// If ctx ends first, the error names the nodes that have not answered, and the subscription goes on.
func (s *Subscription) Known(ctx context.Context) error {
	x := &s.t.sub
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	defer context.AfterFunc(s.ctx, func() { cancel(ErrClosed) })()
	for round := 0; s.ctx.Err() == nil; round++ {
		var news <-chan struct{}
		missing := x.introduce(ctx)
		if missing == nil {
			if missing, news = x.unconfirmed(s.revision); missing == nil {
				return nil
			}
		}
		if !wait(ctx, news, backoff(min(round, 3))) {
			return fmt.Errorf("pubsub: the subscription to %q is not confirmed by %s: %w", s.pattern, nameSome(missing), context.Cause(ctx))
		}
	}
	return fmt.Errorf("pubsub: the subscription to %q is %w", s.pattern, ErrClosed)
}

func nameSome(names []string) string {
	const most = 5
	if names = slices.Sorted(slices.Values(names)); len(names) > most {
		return fmt.Sprintf("%s and %d more", strings.Join(names[:most], ", "), len(names)-most)
	}
	return strings.Join(names, ", ")
}

// unconfirmed returns the publishers that may lack revision.
func (x *subscriber) unconfirmed(revision uint64) (names []string, news <-chan struct{}) {
	x.mu.Lock()
	defer x.mu.Unlock()
	for _, w := range x.watchers {
		if w.confirmed < revision && x.locate(&w.contact) <= alive {
			names = append(names, w.name)
		}
	}
	if slices.ContainsFunc(x.leases, func(l lease) bool { return l.revision < revision && time.Now().Before(l.until) }) {
		names = append(names, "an observer")
	}
	return names, x.progress.Next()
}

// serveFetch registers a publisher or grants an observer a lease, and returns the interest.
func (x *subscriber) serveFetch(from instance, observer, withNewcomers bool) ([]byte, error) {
	x.mu.Lock()
	defer x.mu.Unlock()
	in := codec.TopicInterest{Revision: x.revision, MaxCall: x.mail.MaxReserved()}
	if withNewcomers {
		x.sweep()
		in.Newcomers = x.testify(slices.Collect(maps.Values(x.newcomers)))
	}
	if observer {
		x.leasedUntil = x.addLease(x.revision, leaseTime)
	} else if !x.watch(from) {
		return nil, notListed(from)
	}
	for s, e := range x.entries {
		in.Selectors = append(in.Selectors, codec.TopicSelector{Pattern: s.pattern, Group: s.group, Revision: e.revision})
	}
	return in.Append(nil), nil
}

func notListed(i instance) error {
	return fmt.Errorf("%w: this instance of %s is not listed as a member", unicast.ErrBusy, i.name)
}

// addLease notes that an observer may use revision for d, and returns the end of that. x.mu is held.
func (x *subscriber) addLease(revision uint64, d time.Duration) time.Time {
	now := time.Now()
	until := now.Add(d)
	x.leases = slices.DeleteFunc(x.leases, func(l lease) bool { return l.revision == revision && !l.until.After(until) || now.After(l.until) })
	x.leases = append(x.leases, lease{revision, until})
	return until
}

// sweep forgets ended publishers, and newcomers that have gone or that gossip has spread. x.mu is held.
func (x *subscriber) sweep() {
	if time.Since(x.swept) < time.Second {
		return
	}
	x.swept = time.Now()
	maps.DeleteFunc(x.watchers, func(_ instance, w *watcher) bool { return x.locate(&w.contact) == left })
	maps.DeleteFunc(x.newcomers, func(_ instance, n *contact) bool { return time.Since(n.heard) > newcomerTime || x.locate(n) == left })
}

// watch registers a publisher, if there is room. x.mu is held.
func (x *subscriber) watch(publisher instance) bool {
	if x.watchers[publisher] != nil {
		return true
	}
	if !admits(x.Topics, x.watchers, publisher) {
		return false
	}
	w := &watcher{contact: x.hearOf(publisher)}
	x.watchers[publisher] = w
	if len(x.entries) > 0 {
		x.startNotifying(w)
	}
	return true
}

// changed begins a new revision. x.mu is held.
func (x *subscriber) changed() {
	x.revision++
	x.pub.announce(x.self(), x.revision)
	for _, w := range x.watchers {
		x.startNotifying(w)
	}
}

func (x *subscriber) startNotifying(w *watcher) {
	if !w.notifying {
		w.notifying = x.spawn(func() { x.notify(w) })
	}
}

// notify runs until w has the latest revision or has ended.
func (x *subscriber) notify(w *watcher) {
	for failures := 0; ; {
		x.mu.Lock()
		revision, presence := x.revision, x.locate(&w.contact)
		pause := minGap + time.Duration(len(x.watchers))*gapPerPublisher
		if presence == left || w.confirmed == revision {
			w.notifying = false
			x.mu.Unlock()
			return
		}
		x.mu.Unlock()
		if presence == alive && x.confirm(w, revision) {
			failures = 0
		} else {
			pause = backoff(failures)
			failures++
		}
		if !wait(x.notifying, nil, pause) {
			return
		}
	}
}

func (x *subscriber) confirm(w *watcher, revision uint64) bool {
	x.count.notified.Add(1)
	if _, err := x.call(x.notifying, w.instance, codec.TopicNotify, revision); err != nil && !errors.Is(err, unicast.ErrNoListener) {
		return false
	}
	x.mu.Lock()
	defer x.mu.Unlock()
	w.confirmed = revision
	x.progress.Ring()
	return true
}
