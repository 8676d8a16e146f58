package pubsub

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/parley-mesh/parley/internal/messaging/pattern"
	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
	"github.com/parley-mesh/parley/unicast"
)

// peerInterest is a publisher's cached copy of one peer's subscriptions.
type peerInterest struct {
	have, want    uint64 // the revision of the cached subscriptions (0 if none), and the latest one announced
	selectors     map[selector]uint64
	index         pattern.Index[selector]
	selectorBytes int
	noTopics      bool // the peer does not run pub/sub

	fetching bool
	expired  bool // changes may have been missed, and the refetch has not started yet
	mustAck  bool // another fetch is needed to acknowledge the revision to the peer

	deferredUntil time.Time // earliest start of the next fetch; see deferFetchLocked

	// These fields decide whether Publish keeps waiting for an unresponsive peer; see exemptSilentPeersLocked.
	offers   bool // the peer's last known metadata advertises Service
	reported bool // another node reported the peer as a subscriber, or the peer notified this node
	exempt   bool

	// These fields come from the topic directory.
	isDeclared bool // the peer has registered its patterns with the directory
	maybeStale bool // the peer may subscribe to more of this node's topics than selectors shows

	// These fields are used only if this node is an observer.
	renewing     bool      // a renewal is due, and its fetch has not started yet
	renewAt      time.Time // halfway through the lease
	leaseEnd     time.Time
	nextLeaseEnd time.Time // expiry of the lease that is being fetched
}

// subscribed is a value in publisher.index. The group distinguishes one peer's selectors that have the same pattern.
type subscribed struct {
	peer  *peer
	group string
}

func (p *peer) needsFetch() bool { return p.expired || p.renewing || p.mustAck || p.want > p.have }

func (p *peer) subscribesTo(topic string, revision uint64) bool {
	for s := range p.index.Matching(topic) {
		if s.group == "" && p.selectors[s] > revision {
			return true
		}
	}
	return false
}

// expireLocked refetches p's subscriptions even if they seem current, and makes Publish wait for the result.
func (x *publisher) expireLocked(p *peer) {
	p.expired = true
	x.markLackingLocked(p)
	x.startFetchingLocked(p)
}

func (x *publisher) markLackingLocked(p *peer) {
	if _, lacks := x.lacking[p]; !lacks && p.presence != down && !p.exempt {
		x.lacking[p] = time.Now()
	}
}

func (x *publisher) startFetchingLocked(p *peer) {
	// If a fetch is running, it picks up the change. If the peer is not alive, reconcileLocked starts the fetch later.
	if !p.fetching && p.presence == alive {
		p.fetching = x.tasks.Start(func() { x.fetch(p) })
	}
}

// renewLeasesLocked refetches an observer's cached subscriptions before their leases expire, so that an observer that
// publishes regularly never waits.
func (x *publisher) renewLeasesLocked() {
	x.renewSearchLocked()
	now := time.Now()
	for _, p := range x.peers {
		renewalRuns := now.Before(p.nextLeaseEnd)
		switch {
		case now.Before(p.renewAt):
		case now.Before(p.leaseEnd):
			// The lease is in its second half. Renew it without blocking Publish.
			p.renewing = !renewalRuns
			x.startFetchingLocked(p)
		case renewalRuns:
			// The lease expired before the renewal completed.
			x.markLackingLocked(p)
		default:
			// There is no lease yet, or it expired while nothing was being published.
			x.expireLocked(p)
		}
	}
}

// interestWaitLocked returns how much longer a Publish that started at began should wait for peers' subscriptions to be
// fetched. A peer's timeout does not restart for each message, so an unresponsive peer does not delay every Publish.
func (x *publisher) interestWaitLocked(began time.Time) (pause time.Duration) {
	for p := range x.lacking {
		x.hastenFetchLocked(p)
	}
	for p, since := range x.lacking {
		waited := max(time.Since(since), time.Since(began))
		if waited < x.cfg.InterestWait {
			// Looking up the round-trip time takes system calls, so defer it until InterestWait has elapsed.
			return x.cfg.InterestWait - waited
		}
		pause = max(pause, x.cfg.InterestWait+x.firstCallTime(p.name)-waited)
	}
	return pause
}

// exemptSilentPeersLocked stops Publish from waiting for unresponsive peers that are not known to subscribe. Otherwise
// one unreachable member would make every receipt incomplete. A peer is exempted only after gossip or the rendezvous
// nodes should have identified it as a subscriber. The fetch from the peer continues.
func (x *publisher) exemptSilentPeersLocked() {
	// A single unresponsive peer can be exempted without waiting for gossip. A subscriber contacts at least two
	// rendezvous nodes before Known returns, so if the peer had subscribed, another node would have reported it.
	isAlone := len(x.lacking) == 1 && len(x.peers) > 1
	for p, since := range x.lacking {
		if p.offers || len(p.selectors) > 0 || p.presence != alive || p.instance == x.self() {
			// Keep waiting for known subscribers, peers whose metadata has not arrived, and this node.
			continue
		}
		// After gossipTime, every subscriber's advertisement has arrived by gossip.
		if isAlone && !p.reported || time.Since(since) > gossipTime {
			p.exempt = true
			delete(x.lacking, p)
		}
	}
}

func (x *publisher) noteOfferLocked(p *peer, offers bool) {
	p.offers = offers
	if offers {
		x.endExemptionLocked(p)
	}
}

// noteReportedLocked marks p as a known subscriber, even if its advertisement of Service has not arrived yet.
func (x *publisher) noteReportedLocked(p *peer) {
	if !p.reported {
		p.reported = true
		x.endExemptionLocked(p)
	}
}

func (x *publisher) endExemptionLocked(p *peer) {
	if p.exempt {
		p.exempt = false
		x.markLackingLocked(p)
	}
}

// announce records that the subscriptions of i have reached revision, and starts fetching them. It returns nil if this
// node does not publish to i.
func (x *publisher) announce(i instance, revision uint64) *peer {
	x.mu.Lock()
	defer x.mu.Unlock()
	if x.members == nil {
		// This node has never published, so it has no cached subscriptions to update.
		return nil
	}
	p := x.peerLocked(i)
	if p == nil || revision <= p.have {
		// The peer has left or was not admitted, or this revision has already been fetched.
		return p
	}
	p.want = max(p.want, revision)
	x.noteReportedLocked(p)
	x.hastenFetchLocked(p)
	// A local subscription must receive everything published after Subscribe returns, so make Publish wait for the
	// fetch. A remote subscriber gets that guarantee by calling Subscription.Known.
	if i == x.self() {
		x.markLackingLocked(p)
	}
	x.startFetchingLocked(p)
	return p
}

// serveNotify handles a subscriber's change notification. It returns nil once this node has fetched the given revision
// of that subscriber's subscriptions.
func (x *publisher) serveNotify(ctx context.Context, from instance, revision uint64) error {
	p := x.announce(from, revision)
	x.mu.Lock()
	defer x.mu.Unlock()
	if x.members == nil {
		return nil // the first Publish will fetch the subscriptions
	}
	for p != nil && p.presence != left && ctx.Err() == nil && !x.draining.Load() {
		if p.presence == alive && p.have >= revision {
			return nil
		}
		x.awaitLocked(ctx, 100*time.Millisecond) // poll, because a change to x.draining does not signal x.progress
	}
	return unicast.ErrBusy
}

func (x *publisher) fetch(p *peer) {
	retry := newBackoff()
	failures := 0
	x.mu.Lock()
	defer x.mu.Unlock()
	for p.presence == alive && p.ctx.Err() == nil && p.needsFetch() {
		if delay := time.Until(p.deferredUntil); delay > 0 {
			x.awaitLocked(p.ctx, delay)
			continue
		}
		err := x.fetchOnceLocked(p)
		if err == nil {
			retry.Reset()
			failures = 0
			continue
		}
		failures++
		if failures == attemptsPerWarning {
			x.log.Warn("cannot fetch a member's subscriptions; retrying", "peer", p.name, "err", err)
		}
		x.mu.Unlock()
		retry.Sleep(p.ctx)
		x.mu.Lock()
	}
	p.fetching = false
}

// fetchOnceLocked fetches and caches p's subscriptions. It releases x.mu during the call.
func (x *publisher) fetchOnceLocked(p *peer) error {
	c, lease := x.fetchCallLocked(p)
	wasExpired, wanted, had := p.expired, p.want, p.have
	// Clear the reasons for this fetch, because the reply will include every change announced so far.
	p.expired, p.renewing, p.want = false, false, 0
	// The peer starts the lease when the call arrives, so this estimate of its expiry is safely early.
	p.nextLeaseEnd = time.Now().Add(lease)
	x.stats.Fetches++

	x.mu.Unlock()
	in, err := x.requestInterest(p, c)
	x.mu.Lock()

	leaseEnd := p.nextLeaseEnd
	p.nextLeaseEnd = time.Time{}
	if err == nil && p.presence != alive {
		// The peer failed or left during the call. Its subscriptions are refetched if it returns.
		err = errPeerGone
	}
	if err == nil && p.maybeStale && p.want > in.Revision && in.Revision != 0 {
		// The directory reported a later revision during the call. Fetch that revision before releasing the buffered
		// messages.
		p.expired = true
		return nil
	}
	if err == nil {
		err = x.installLocked(p, in)
	}
	if err != nil {
		// Restore the reasons for this fetch, so that it is retried.
		p.expired = p.expired || wasExpired || lease > 0
		p.want = max(p.want, wanted)
		return err
	}
	p.leaseEnd, p.renewAt = leaseEnd, leaseEnd.Add(-lease/2)
	p.exempt = false
	p.mustAck = p.have != had && x.acknowledgesLocked(p, had)
	awaitsOwnChange := p.instance == x.self() && p.want > p.have
	// Stop making Publish wait for p, unless the fetched subscriptions became outdated during the call.
	if !p.expired && !awaitsOwnChange {
		p.maybeStale = false
		delete(x.lacking, p)
	}
	x.routesChangedLocked()
	return nil
}

func (x *publisher) fetchCallLocked(p *peer) (c wirefmt.TopicCall, lease time.Duration) {
	if x.node.IsObserver() {
		// An observer on a high-latency link needs a longer lease, or each lease would expire during its renewal.
		lease = min(max(4*x.roundTripToLocked(p), minLease), maxLease)
	}
	// Ask p, a possible rendezvous node, for its list of new subscribers only if this node may have missed some. While
	// this node is registered with p, new subscribers learn of it from p and notify it directly.
	withNewcomers := p.expired || p.have == 0 || lease > 0
	c = wirefmt.TopicCall{Op: wirefmt.TopicFetchChanges, Number: p.have, Newcomers: withNewcomers && x.usesRendezvousLocked(), Lease: lease}
	if x.isSelectiveLocked(p) {
		c.Number |= fetchesSelectively
	}
	return c, lease
}

func (x *publisher) requestInterest(p *peer, c wirefmt.TopicCall) (wirefmt.TopicInterest, error) {
	reply, err := x.call(p.ctx, p.instance, c)
	if errors.Is(err, unicast.ErrNoListener) {
		return wirefmt.TopicInterest{}, nil
	}
	if err != nil {
		return wirefmt.TopicInterest{}, err
	}
	return parseInterest(reply)
}

func (x *publisher) installLocked(p *peer, in wirefmt.TopicInterest) error {
	had := p.have
	x.inheritHeldLocked(p)
	if err := x.applyLocked(p, in); err != nil {
		return err
	}
	if p.maxCall == 0 && !p.noTopics { // set only once, because queued batches depend on it
		p.maxCall, p.versions = min(in.MaxCall, x.maxCall), x.node
	}

	for _, i := range in.Newcomers.Named {
		if !x.usesRendezvousLocked() || x.directory.Covers(i) {
			continue // the directory reports this subscriber if it matches
		}
		if newcomer := x.peerLocked(instance{i.Name, i.ID}); newcomer != nil {
			x.noteReportedLocked(newcomer)
		}
	}
	if in.Newcomers.Cut && x.usesRendezvousLocked() {
		// The rendezvous node's list of new subscribers was truncated, so any member may be a subscriber.
		x.addPeersLocked(unicast.ServiceRep)
	} else if in.Newcomers.Unsteady && had == 0 {
		// p's list of new subscribers may be incomplete, because subscribers may not regard p as a rendezvous node yet.
		// Do not rely on p.
		x.relied = slices.DeleteFunc(x.relied, func(w *peer) bool { return w == p })
	}

	x.releaseHeldLocked(p)
	if had == 0 {
		x.queueGapsLocked(p)
	}
	x.replayKeptLocked(p, had)
	return nil
}

// applyLocked applies a full or incremental update to p's selectors. On error it clears them, so that the next fetch
// requests the full set.
func (x *publisher) applyLocked(p *peer, in wirefmt.TopicInterest) error {
	follows := in.Since == 0 || in.Since == p.have
	if in.Since == 0 || !follows {
		// The reply is either the full set, or a delta against a revision that this node does not have.
		x.clearSelectorsLocked(p)
	}
	for _, change := range in.Selectors {
		s := selector{change.Pattern, change.Group}
		if p.selectors[s] != 0 {
			delete(p.selectors, s)
			p.index.Remove(s.pattern, s)
			x.index.Remove(s.pattern, subscribed{p, s.group})
			p.selectorBytes -= s.size()
		}
		// A change without a revision is a removal.
		if change.Revision != 0 {
			p.selectors[s] = change.Revision
			p.index.Add(s.pattern, s)
			x.index.Add(s.pattern, subscribed{p, s.group})
			p.selectorBytes += s.size()
		}
	}
	if !follows || len(p.selectors) > MaxPatterns || p.selectorBytes > maxInterestBytes {
		x.clearSelectorsLocked(p)
		p.expired = true
		return fmt.Errorf("%w: the subscription update exceeds the quotas, or is out of sequence", errMalformed)
	}
	p.have = in.Revision
	p.noTopics = in.Revision == 0
	return nil
}

func (x *publisher) unindexLocked(p *peer) {
	for s := range p.selectors {
		x.index.Remove(s.pattern, subscribed{p, s.group})
	}
}

func (x *publisher) clearSelectorsLocked(p *peer) {
	x.unindexLocked(p)
	p.have = 0
	p.selectors = make(map[selector]uint64)
	p.index = pattern.Index[selector]{}
	p.selectorBytes = 0
}
