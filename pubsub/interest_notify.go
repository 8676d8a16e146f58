package pubsub

import (
	"errors"
	"time"

	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
	"github.com/parley-mesh/parley/unicast"
)

const (
	// These constants set the minimum interval between two notifications to one publisher. Changes within that interval
	// share one notification. The interval grows with the number of publishers, so that a node averages fewer than
	// 2,000 notifications per second.
	minGap          = 10 * time.Millisecond
	gapPerPublisher = 500 * time.Microsecond

	// When the number of pending notifications exceeds promptLeaves, leaves are notified one at a time, with a pause of
	// gapPerLeaf. This keeps within the homes' rate limit on connections to leaves. The delay is acceptable because
	// most leaves need no notification: they learn of a subscription from their homes and, in a large fleet, confirm it
	// on their own.
	promptLeaves = 256
	gapPerLeaf   = 20 * time.Millisecond

	// These constants throttle the first notification to each leaf; see awaitFirstContact.
	maxFirstContacts = 4
	slowContact      = time.Second // a notification this slow suggests a retransmitted SYN
	slowContactPause = 20 * time.Second

	// confirmationTime is how long awaitFirstContact delays a waiting notification after the leaf has first fetched
	// this node's subscriptions. The leaf may confirm them with a second fetch in that time, which makes the
	// notification unnecessary.
	confirmationTime = 200 * time.Millisecond
)

// requireLocked starts notifying w until it confirms that it has the given revision of this node's subscriptions. x.mu
// is held.
func (x *interest) requireLocked(w *watcher, revision uint64) {
	w.needed = max(w.needed, revision)
	if _, isNotifying := x.unconfirmed[w]; !isNotifying && w.confirmed < w.needed && x.tasks.Start(func() { x.notify(w) }) {
		x.unconfirmed[w] = struct{}{}
	}
}

// paceLeaf rate-limits notifications to leaves while many notifications are pending. It skips the pause if w confirms
// this node's subscriptions while waiting for x.leafPacer.
func (x *interest) paceLeaf(w *watcher) {
	if !x.needsPacing(w) || !x.leafPacer.acquire(x.notifying) {
		return
	}
	defer x.leafPacer.release()
	if x.needsPacing(w) {
		await.Sleep(x.notifying, gapPerLeaf)
	}
}

func (x *interest) needsPacing(w *watcher) bool {
	x.mu.Lock()
	defer x.mu.Unlock()
	return len(x.unconfirmed) > promptLeaves && x.isDueLeafLocked(w)
}

// isDueLeafLocked reports whether w is a live leaf that uses the topic directory and has yet to confirm a subscription
// change. x.mu is held.
func (x *interest) isDueLeafLocked(w *watcher) bool {
	if x.selective[w.instance] == nil || w.confirmed >= w.needed {
		return false
	}
	return x.node.IsLeaf(w.name) && x.presenceOf(w.instance) == alive
}

// noteFetchLocked records that w has fetched this node's subscriptions. x.mu is held.
func (w *watcher) noteFetchLocked() {
	select {
	case <-w.fetched:
	default:
		close(w.fetched)
	}
}

// awaitFirstContact limits concurrent notifications to leaves that have never confirmed a revision. The homes already
// tell such leaves to connect to this node, and a notification would open a second, competing connection. Once w has
// fetched this node's subscriptions, it no longer needs a slot, so unresponsive leaves that occupy the slots cannot
// delay w.
//
// The limit does not apply in a large fleet with few pending notifications. Leaves there delay their first fetch, and
// the notification is what cancels that delay.
func (x *interest) awaitFirstContact(w *watcher) (release func()) {
	x.mu.Lock()
	isFirst := w.confirmed == 0 && x.isDueLeafLocked(w)
	grace := confirmationTime + x.gapLocked()
	areFew := len(x.unconfirmed) <= promptLeaves
	x.mu.Unlock()
	if !isFirst || areFew && x.directory.View().IsLargeFleet {
		return func() {}
	}
	if x.firstContacts.tryAcquire() {
		return x.startFirstContact(w)
	}
	select {
	case x.firstContacts <- struct{}{}:
		return x.startFirstContact(w)
	case <-w.fetched:
		await.Sleep(x.notifying, grace)
	case <-x.notifying.Done():
	}
	return func() {}
}

// startFirstContact times a notification that has acquired a slot in x.firstContacts, and returns the function that
// releases the slot. A slow notification suggests that this node is overloaded, so its slot is released only after
// slowContactPause.
func (x *interest) startFirstContact(w *watcher) (release func()) {
	begun := time.Now()
	return func() {
		// Allow for two connection setups: one for the notification, and one for the fetch that it triggers.
		if time.Since(begun) < slowContact+2*x.firstCallTime(w.name) {
			x.firstContacts.release()
			return
		}
		time.AfterFunc(slowContactPause, x.firstContacts.release)
	}
}

// gapLocked returns the minimum interval between two notifications to one publisher. x.mu is held.
func (x *interest) gapLocked() time.Duration {
	return minGap + time.Duration(max(len(x.watchers), len(x.unconfirmed)))*gapPerPublisher
}

func (x *interest) notify(w *watcher) {
	retry := newBackoff()
	for {
		release := x.awaitFirstContact(w)
		x.paceLeaf(w)
		x.mu.Lock()
		revision := x.revision
		presence := x.locate(&w.contact)
		pause := x.gapLocked()
		if presence == left {
			x.retireLocked(w)
		}
		done := presence == left || w.confirmed >= w.needed
		if done {
			delete(x.unconfirmed, w)
		}
		x.mu.Unlock()
		if done {
			release()
			return
		}

		if presence == alive && x.confirm(w, revision) {
			retry.Reset()
		} else {
			pause = retry.Next()
		}
		release()
		if !await.Sleep(x.notifying, pause) {
			return
		}
	}
}

func (x *interest) confirm(w *watcher, revision uint64) bool {
	x.count.notified.Add(1)
	_, err := x.call(x.notifying, w.instance, wirefmt.TopicCall{Op: wirefmt.TopicNotify, Number: revision})
	// ErrNoListener counts as a confirmation, because a node that has closed its Topics no longer publishes.
	if err != nil && !errors.Is(err, unicast.ErrNoListener) {
		return false
	}
	x.mu.Lock()
	defer x.mu.Unlock()
	w.confirmed = max(w.confirmed, revision)
	x.progress.Notify()
	return true
}
