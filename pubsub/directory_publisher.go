package pubsub

import (
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"time"

	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/messaging/pattern"
	"github.com/parley-mesh/parley/internal/wiring"
	"github.com/parley-mesh/parley/unicast"
)

// In a cluster with leaves, a publisher declares (registers) each new topic with the topic directory, an index on the
// homes that returns the nodes that may subscribe to it. Publish waits briefly for that response. If the response is
// late, the publisher buffers the topic's messages for any subscribers that the directory reports later.

// A publisher declares up to spareTopics topics individually, plus two for each peer, but at most
// wiring.MaxDeclaredTopics. Further topics are merged into prefixes, so that single-use topics such as "orders.12345"
// do not each cost a round trip. The limit grows with the peers so that topics that each have a different subscriber
// are not merged.
const spareTopics = 32

// topicIdleTime is how long a topic must be unused before it can be withdrawn in favor of a new one. Use is only
// recorded when a route is computed, so this must be much longer than reconcileInterval, the lifetime of a cached
// route.
const topicIdleTime = 10 * time.Minute

// declaredTopics tracks the topics that a publisher has declared to the topic directory. publisher.mu guards it.
type declaredTopics struct {
	view    wiring.TopicView
	matched <-chan struct{} // closed when the directory has more subscribers to report
	wake    chan struct{}   // buffered: wakes searchSubscribers

	topics    map[string]uint64    // maps each declared topic or prefix to the version that added it
	used      map[string]time.Time // when a route was last computed for each topic or prefix
	prefixes  []string             // the keys of the topics map that end in '*'
	version   uint64
	confirmed uint64 // the directory has reported all subscribers of the topics up to this version

	// These fields describe the pending directory search: when it started, which homes have not answered, whether no
	// home has answered, and the messages buffered for late subscribers.
	since    time.Time
	lacking  []string
	isCutOff bool
	held     heldMessages

	// These fields are used only if this node is an observer. An observer cannot receive notifications, so it trusts
	// the directory's response only for a limited time (a lease). Subscription.Known on a new subscriber waits for that
	// lease to expire.
	lease             time.Duration
	renewAt, leaseEnd time.Time
}

func (d *declaredTopics) isUnconfirmed() bool { return d.confirmed < d.version }

// newSearchTimeouts returns the timeouts for successive attempts of a directory search. Each limits how long a home
// waits for the other homes.
func newSearchTimeouts() await.Backoff {
	return await.Backoff{Min: 500 * time.Millisecond, Max: 8 * time.Second}
}

func lackingNames(reported []string) []string {
	if len(reported) == 0 {
		return []string{wiring.UnknownHomes} // no attempt has finished
	}
	return reported
}

func (x *publisher) usesRendezvousLocked() bool {
	view := x.declared.view
	return !view.HasHomes || view.HasOpaqueMembers || !view.IsLeaf && !x.node.IsObserver()
}

// isSelectiveLocked reports whether p should notify this node only of subscription changes that match the topics that
// this node has published on.
func (x *publisher) isSelectiveLocked(p *peer) bool {
	return p.isDeclared && !x.usesRendezvousLocked() && !x.node.IsObserver()
}

// acknowledgesLocked reports whether this node should fetch p's subscriptions again, which tells p that they have
// arrived. Otherwise, Subscription.Known on p would have to connect to every publisher for that confirmation. The
// argument previous is the revision that this node had before the fetch, or 0.
func (x *publisher) acknowledgesLocked(p *peer, previous uint64) bool {
	return x.isSelectiveLocked(p) && (previous == 0 || x.node.RedialWindow() > 0)
}

// declareLocked registers topic with the topic directory, unless the topic or a matching prefix is already registered.
// It returns the version that added that topic or prefix.
func (x *publisher) declareLocked(topic string) (version uint64) {
	d := &x.declared
	if version, isDeclared := d.topics[topic]; isDeclared {
		d.used[topic] = time.Now()
		return version
	}
	for _, prefix := range d.prefixes {
		if pattern.Match(prefix, topic) {
			d.used[prefix] = time.Now()
			return d.topics[prefix]
		}
	}
	limit := min(spareTopics+2*len(x.peers), wiring.MaxDeclaredTopics)
	if len(d.topics) >= limit {
		x.withdrawIdleTopicsLocked()
	}
	x.beginWaitLocked()
	d.version++
	earlier := d.prefixes
	d.topics[topic] = d.version
	pattern.Summarize(d.topics, limit, wiring.MaxDeclaredBytes)
	d.prefixes = nil
	added := []string{topic}
	for text := range d.topics {
		if !strings.HasSuffix(text, "*") {
			continue
		}
		d.prefixes = append(d.prefixes, text)
		if !slices.Contains(earlier, text) {
			// A new prefix also matches topics that the directory has not been asked about, so it gets the new version.
			d.topics[text] = d.version
			added = append(added, text)
		}
	}
	for _, text := range added {
		d.used[text] = time.Now()
	}
	maps.DeleteFunc(d.used, func(text string, _ time.Time) bool { return d.topics[text] == 0 })
	x.sendTopicsLocked()
	if !d.view.HasHomes {
		d.confirmed = d.version
	}
	x.refreshPeersLocked(added)
	return d.version
}

// withdrawIdleTopicsLocked withdraws unused topics, so that topics that accumulate over days do not force a merge
// into prefixes. It keeps any topic whose messages may still have to be sent to a new subscriber.
func (x *publisher) withdrawIdleTopicsLocked() {
	d := &x.declared
	if d.isUnconfirmed() || len(x.groups) > 0 {
		return
	}
	for text, used := range d.used {
		isKept := func(m *keptMessage) bool { return pattern.Match(text, m.head.Topic) }
		if time.Since(used) > topicIdleTime && !slices.ContainsFunc(x.kept.all, isKept) {
			delete(d.topics, text)
		}
	}
	d.prefixes = slices.DeleteFunc(d.prefixes, func(prefix string) bool { return d.topics[prefix] == 0 })
	clear(x.routes)
	x.latest = nil
}

func (x *publisher) sendTopicsLocked() {
	d := &x.declared
	if x.node.IsObserver() {
		d.lease = min(max(4*d.view.RoundTrip, minLease), maxLease)
	}
	x.directory.DeclareTopics(slices.Collect(maps.Keys(d.topics)), d.lease)
}

// beginWaitLocked wakes searchSubscribers and, unless a search is already pending, records the start time. Call it
// before raising d.version or resetting d.confirmed, which make a search pending.
func (x *publisher) beginWaitLocked() {
	d := &x.declared
	if !d.isUnconfirmed() {
		d.since = time.Now()
	}
	await.Signal(d.wake)
}

// refreshPeersLocked refetches the subscriptions of the peers whose cached patterns match newly declared topics. Those
// patterns may have been removed unnoticed: peers report only changes that match already declared topics, and the
// directory does not report removals.
func (x *publisher) refreshPeersLocked(topics []string) {
	if x.usesRendezvousLocked() {
		return
	}
	for _, p := range x.peers {
		switch {
		case !x.isSelectiveLocked(p):
			// The peer reports every change, so no refetch is needed.
		case x.declared.isCutOff && p.presence == alive:
			x.markMaybeStaleLocked(p)
			x.expireLocked(p)
		case p.mayMatch(topics):
			x.expireLocked(p)
		}
	}
}

func (p *peer) mayMatch(topics []string) bool {
	for s := range p.selectors {
		if slices.ContainsFunc(topics, func(topic string) bool { return pattern.Overlaps(s.pattern, topic) }) {
			return true
		}
	}
	return false
}

func (x *publisher) updateViewLocked() (hasChanged bool) {
	d := &x.declared
	before, usedRendezvous := d.view, x.usesRendezvousLocked()
	d.view = x.directory.View()
	before.RoundTrip, before.IsLargeFleet = d.view.RoundTrip, d.view.IsLargeFleet
	if d.view.Era != before.Era && d.view.HasHomes {
		x.beginWaitLocked()
		d.confirmed = 0
		d.since, d.lacking, d.isCutOff = time.Now(), nil, false
	}
	switch {
	case !x.usesRendezvousLocked():
		x.relied = nil
	case !usedRendezvous:
		// This node has stopped relying on the directory to report subscribers. Refetch every peer's subscriptions,
		// because the new fetch also asks the peer to report all changes, not only those that match this node's topics.
		x.started = false
		for _, p := range x.peers {
			x.expireLocked(p)
		}
	}
	return d.view != before
}

// noteSubscriberLocked adds a subscriber that the directory has reported, and fetches its subscriptions unless this
// node already has the given revision of them.
func (x *publisher) noteSubscriberLocked(i instance, revision uint64) {
	p := x.peerLocked(i)
	if p == nil {
		return
	}
	p.isDeclared = revision != 0
	x.noteOfferLocked(p, true)
	x.noteReportedLocked(p)
	if revision <= p.have {
		return
	}
	p.want = max(p.want, revision)
	if x.declared.isUnconfirmed() {
		// p may have subscribed before this node declared the topic. Subscription.Known then returned without waiting
		// for this node, and p already expects messages. So make Publish wait for the fetch, and buffer messages for p
		// until then.
		x.markMaybeStaleLocked(p)
		x.markLackingLocked(p)
	} else if p.have == 0 && x.isSelectiveLocked(p) {
		x.deferFetchLocked(p)
	}
	x.startFetchingLocked(p)
}

// deferFetchLocked delays the first fetch of a new subscriber's subscriptions by a random time, because the homes
// report the subscriber to all publishers of a large fleet simultaneously. The maximum delay grows with the number of
// leaves per home, by about 6 ms each. It is reduced by one second to allow an initial burst of connections.
func (x *publisher) deferFetchLocked(p *peer) {
	if p.maybeStale || len(p.held.messages) > 0 {
		// Do not delay: a Publish is already waiting for p, because another home reported p earlier.
		return
	}
	if spread := 3*x.node.RedialWindow() - time.Second; spread > 0 && p.deferredUntil.IsZero() {
		p.deferredUntil = time.Now().Add(rand.N(spread))
	}
}

// hastenFetchLocked cancels the delay set by deferFetchLocked, because a Publish or the subscriber is waiting for the
// fetch.
func (x *publisher) hastenFetchLocked(p *peer) {
	if now := time.Now(); now.Before(p.deferredUntil) {
		p.deferredUntil = now
		if _, isLacking := x.lacking[p]; isLacking {
			x.lacking[p] = now // restart the timeout, so that Publish waits as long as for any other fetch
		}
		x.progress.Notify()
	}
}

// markMaybeStaleLocked records that p may subscribe to one of this node's topics even though none of its cached
// patterns matches.
func (x *publisher) markMaybeStaleLocked(p *peer) {
	p.maybeStale = true
	x.inheritHeldLocked(p)
}

// directoryWaitLocked returns how much longer a Publish that started at began should wait for the directory's
// response. The timeout does not restart for each message, so unresponsive homes do not delay every Publish.
func (x *publisher) directoryWaitLocked(began time.Time) time.Duration {
	const roundTrips = 3 // one for the search, one for the home to sync with the other homes, and one to spare
	d := &x.declared
	return x.cfg.InterestWait + roundTrips*d.view.RoundTrip - max(time.Since(d.since), time.Since(began))
}

// renewSearchLocked repeats an observer's search halfway through its lease, so that an observer that publishes
// regularly never waits.
func (x *publisher) renewSearchLocked() {
	d := &x.declared
	switch now := time.Now(); {
	case !d.view.HasHomes || d.confirmed == 0 || now.Before(d.renewAt):
		// There is no lease to renew, or less than half of it has elapsed.
	case now.Before(d.leaseEnd):
		await.Signal(d.wake)
	default:
		x.beginWaitLocked()
		d.confirmed = 0
	}
}

func (x *publisher) searchSubscribers() {
	for {
		select {
		case <-x.declared.wake:
		case <-x.ctx.Done():
			return
		}
		timeouts, retry := newSearchTimeouts(), newBackoff()
		for !x.searchOnce(timeouts.Next()) {
			if !retry.Sleep(x.ctx) {
				return
			}
		}
	}
}

// searchOnce queries the directory if a search is due. It returns false if the response was incomplete or outdated,
// and the search must be retried.
func (x *publisher) searchOnce(timeout time.Duration) bool {
	d := &x.declared
	x.mu.Lock()
	version, era, leaseEnd := d.version, d.view.Era, time.Now().Add(d.lease)
	isDue := d.isUnconfirmed() || d.lease > 0 && !time.Now().Before(d.renewAt)
	x.mu.Unlock()
	if !isDue {
		return true
	}
	result := x.directory.Find(x.ctx, wiring.TopicQuery{Timeout: timeout})
	x.mu.Lock()
	defer x.mu.Unlock()
	x.reconcileLocked() // adds the subscribers and wakes Publish
	if era != d.view.Era {
		return false
	}
	if result.IsCutOff && !d.isCutOff {
		// No home is reachable, but peers at the same site can still be asked directly.
		d.isCutOff = true
		x.refreshPeersLocked(nil)
	}
	if result.IsCutOff {
		for _, i := range x.neighbors(Service) {
			if x.peers[i] == nil {
				x.noteSubscriberLocked(i, 0)
			}
		}
	}
	d.lacking, d.isCutOff = result.Missing, result.IsCutOff
	if len(result.Missing) > 0 {
		return false
	}
	d.confirmed = version
	d.since = time.Now()
	d.renewAt, d.leaseEnd = leaseEnd.Add(-d.lease/2), leaseEnd
	if !d.isUnconfirmed() {
		// Discard the buffered messages. Every subscriber has now been reported and has its own copy of them.
		d.held.take()
		d.held.missed = nil
	}
	return true
}

// neighbors is the fallback for a leaf that has lost contact with all members, so that no home can report subscribers.
// It returns the reachable leaves that offer service, or nil if this node is still in contact with a member.
func (t *Topics) neighbors(service string) (all []instance) {
	if len(t.directory.Recipients(service)) > 0 {
		return nil
	}
	for name, offers := range t.node.Recipients(service) {
		if ep, err := t.node.Lookup(name, unicast.ServiceRep); offers && err == nil {
			all = append(all, instance{name, ep.Instance})
		}
	}
	return all
}
