package pubsub

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/await"
)

const (
	// An observer cannot be notified, so it uses fetched interest for a limited time, which Known waits out.
	// One that is far away asks for more than the least.
	minLease = time.Second
	maxLease = 10 * time.Second

	// maxRemovals is how many ended selectors are remembered. A publisher that is further behind gets all selectors.
	maxRemovals = 1024
)

// interest is the set of patterns that this node subscribes to, and all that makes publishers learn of it:
// the offer of Service (interest_service.go), the notification of publishers (interest_notify.go),
// the rendezvous nodes (interest_rendezvous.go), and the topic directory (directory_subscriber.go).
type interest struct {
	*Topics

	notifying     context.Context // ends with Drain, or a silent publisher would hold up the mailbox
	stopNotifying context.CancelFunc

	// These two are held across timers and calls, in this order and before all locks.
	offering     semaphore // guards offered
	offered      bool
	introducing  semaphore // guards introduction
	introduction introduction

	leafPacer     semaphore // see paceLeaf
	firstContacts semaphore // see awaitFirstContact

	mu        sync.Mutex
	revision  uint64
	selectors map[selector]uint64 // the revision of the latest subscription to each
	bytes     int                 // of the selectors on the wire
	removals  []removal           // oldest first
	horizon   uint64              // all removals after this revision are remembered
	isHidden  bool                // other nodes see no selectors

	watchers    map[instance]*watcher // the publishers that are notified of all changes
	selective   map[instance]*watcher // those that are notified of the changes that match their topics
	watcherIDs  instancesByName       // of both
	unconfirmed map[*watcher]struct{} // those that are being notified
	search      publisherSearch
	lapsed      map[string]contact // see retireLocked
	newcomers   map[instance]*contact
	newcomerIDs instancesByName
	swept       time.Time
	leasedUntil time.Time      // by this node itself
	leases      []lease        // of this node and of its rendezvous nodes
	progress    await.Notifier // of a watcher
}

// removal is the end of the last subscription to a selector.
type removal struct {
	selector
	revision uint64
}

// lease is the time until which an observer may use a revision.
type lease struct {
	revision uint64
	until    time.Time
}

func (x *interest) init(t *Topics) {
	x.Topics = t
	x.notifying, x.stopNotifying = context.WithCancel(t.ctx)
	x.offering = make(semaphore, 1)
	x.introducing = make(semaphore, 1)
	x.leafPacer = make(semaphore, 1)
	x.firstContacts = make(semaphore, maxFirstContacts)
	x.revision = 1
	x.selectors = make(map[selector]uint64)
	x.watchers = make(map[instance]*watcher)
	x.selective = make(map[instance]*watcher)
	x.watcherIDs = make(instancesByName)
	x.unconfirmed = make(map[*watcher]struct{})
	x.newcomers = make(map[instance]*contact)
	x.newcomerIDs = make(instancesByName)
}

// maxBytes is the quota for the selectors, which must fit into one reply.
func (x *interest) maxBytes() int { return min(maxInterestBytes, x.mail.MaxReserved()/2) }

func (x *interest) size() (selectors, bytes int) {
	x.mu.Lock()
	defer x.mu.Unlock()
	return len(x.selectors), x.bytes
}

// checkQuota returns an error if s cannot be added.
func (x *interest) checkQuota(selectors ...selector) error {
	x.mu.Lock()
	defer x.mu.Unlock()
	added, bytes := 0, 0
	for _, s := range selectors {
		if x.selectors[s] == 0 {
			added++
			bytes += s.size()
		}
	}
	// A further subscription to known selectors takes no quota.
	if added == 0 || len(x.selectors)+added <= MaxPatterns && x.bytes+bytes <= x.maxBytes() {
		return nil
	}
	return fmt.Errorf(`%w: %s has %d of %d patterns, in %d of %d bytes; subscribe to a prefix such as "orders.*" instead`,
		ErrQuota, x.node.Name(), len(x.selectors), MaxPatterns, x.bytes, x.maxBytes())
}

// add records a subscription and returns its revision. A further subscription to a known selector makes
// a revision too, since publishers may keep messages for it.
func (x *interest) add(s selector) uint64 {
	x.mu.Lock()
	defer x.mu.Unlock()
	if x.selectors[s] == 0 {
		x.bytes += s.size()
	}
	x.beginRevisionLocked(s)
	x.selectors[s] = x.revision
	return x.revision
}

// remove records the end of the last subscription to s.
func (x *interest) remove(s selector) {
	x.mu.Lock()
	defer x.mu.Unlock()
	x.beginRevisionLocked(s)
	delete(x.selectors, s)
	x.bytes -= s.size()
	if len(x.removals) == maxRemovals {
		x.horizon = x.removals[0].revision
		x.removals = x.removals[1:]
	}
	x.removals = append(x.removals, removal{s, x.revision})
}

// hide withdraws all selectors from other nodes.
func (x *interest) hide() {
	x.mu.Lock()
	defer x.mu.Unlock()
	x.isHidden = true
	if len(x.selectors) > 0 {
		x.beginRevisionLocked()
		for _, w := range x.selective {
			x.requireLocked(w, x.revision)
		}
	}
}

// beginRevisionLocked tells the publishers of a change to some selectors, which they fetch once x.mu is released.
func (x *interest) beginRevisionLocked(changed ...selector) {
	x.revision++
	x.pub.announce(x.self(), x.revision)
	for _, w := range x.watchers {
		x.requireLocked(w, x.revision)
	}
	x.requestSearchLocked(x.revision, changed...)
}

// serveFetch registers a publisher or grants an observer a lease, and returns the interest.
func (x *interest) serveFetch(from instance, c codec.TopicCall) ([]byte, error) {
	x.mu.Lock()
	defer x.mu.Unlock()
	in := codec.TopicInterest{Revision: x.revision, MaxCall: x.mail.MaxReserved()}
	wanted := allChanges
	if c.Op == codec.TopicFetchChanges {
		if c.Number&fetchesSelectively != 0 {
			wanted = matchingChanges
		}
		in.Extended = true
		in.Since, in.Selectors = x.changesSinceLocked(c.Number &^ fetchesSelectively)
	} else {
		// A first fetch, a census, or any fetch of an earlier release. Its Number is no revision, but says what it wants.
		in.Extended = c.Number == codec.TopicFetchExtended
		in.Selectors = x.addedSinceLocked(0)
		c.Newcomers = c.Number != codec.TopicFetchPlain
	}
	if x.isHidden && from != x.self() {
		// This node is stopping. Only its own handlers may still publish for its subscriptions.
		in.Since, in.Selectors = 0, nil
	}
	x.sweepLocked()
	if c.Newcomers {
		in.Newcomers = x.testifyLocked(slices.Collect(maps.Values(x.newcomers)))
	}

	isObserver := c.Op == codec.TopicLease || c.Lease > 0
	if isObserver {
		until := x.addLeaseLocked(x.revision, min(max(c.Lease, minLease), maxLease))
		x.leasedUntil = later(x.leasedUntil, until)
		return in.Append(nil), nil
	}
	w, err := x.watchLocked(from, wanted)
	if err != nil {
		return nil, err
	}
	w.noteFetchLocked()
	if wanted == matchingChanges && in.Since > w.confirmed {
		// The publisher asks for the changes after a revision, so it has that revision.
		w.confirmed = in.Since
		x.progress.Notify()
	}
	return in.Append(nil), nil
}

// changesSinceLocked returns the changes after a revision, removals first. It returns 0 and all selectors if
// the changes are no longer known, or would exceed the quotas of a reply. x.mu is held.
func (x *interest) changesSinceLocked(revision uint64) (since uint64, changes []codec.TopicSelector) {
	if revision == 0 || revision < x.horizon || revision > x.revision {
		// The publisher has no copy, one from before the oldest remembered removal, or one that this node never issued.
		return 0, x.addedSinceLocked(0)
	}
	for _, r := range x.removals {
		if r.revision > revision {
			changes = append(changes, codec.TopicSelector{Pattern: r.pattern, Group: r.group})
		}
	}
	changes = append(changes, x.addedSinceLocked(revision)...)
	bytes := 0
	for _, s := range changes {
		bytes += s.Size()
	}
	if len(changes) > MaxPatterns || bytes > x.maxBytes() {
		return 0, x.addedSinceLocked(0)
	}
	return revision, changes
}

// addedSinceLocked returns the selectors that got a subscription after a revision. x.mu is held.
func (x *interest) addedSinceLocked(revision uint64) (added []codec.TopicSelector) {
	for s, latest := range x.selectors {
		if latest > revision {
			added = append(added, codec.TopicSelector{Pattern: s.pattern, Group: s.group, Revision: latest})
		}
	}
	return added
}

// addLeaseLocked notes that an observer may use revision for d, and returns the end of that. x.mu is held.
func (x *interest) addLeaseLocked(revision uint64, d time.Duration) time.Time {
	now := time.Now()
	until := now.Add(d)
	x.leases = slices.DeleteFunc(x.leases, func(l lease) bool { return now.After(l.until) })
	i := slices.IndexFunc(x.leases, func(l lease) bool { return l.revision == revision })
	if i < 0 {
		x.leases = append(x.leases, lease{revision, until})
	} else {
		x.leases[i].until = later(x.leases[i].until, until)
	}
	return until
}

func later(a, b time.Time) time.Time {
	if b.After(a) {
		return b
	}
	return a
}
