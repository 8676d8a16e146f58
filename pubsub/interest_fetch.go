package pubsub

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/messaging/pattern"
	"github.com/parley-mesh/parley/internal/wiring"
	"github.com/parley-mesh/parley/unicast"
)

// peerInterest is a publisher's copy of the interest of one peer.
type peerInterest struct {
	have, want    uint64 // revisions; have is 0 before the first fetch
	selectors     map[selector]uint64
	index         pattern.Index[selector]
	selectorBytes int
	extended      bool // it reads the extended formats
	noTopics      bool // it has not opened this package

	fetching bool
	expired  bool // changes may have been missed, and the fetch for that has not begun yet
	mustAck  bool // a further fetch has to tell the peer that this node has its revision; see acknowledgesLocked

	deferredUntil time.Time // no fetch starts earlier; see deferFetchLocked

	// Signs of subscriptions, for a peer that does not answer; see exemptSilentPeersLocked.
	offers   bool // its metadata has Service; of a peer that is down, the last known
	reported bool // a rendezvous node has named it, or it has notified this node
	exempt   bool

	// What the topic directory has said.
	isDeclared bool // it has declared its patterns
	maybeStale bool // it may subscribe to more of this node's topics than selectors shows

	// Of an observer.
	renewing     bool      // the next lease is due, and its fetch has not begun yet
	renewAt      time.Time // half way through the lease
	leaseEnd     time.Time
	nextLeaseEnd time.Time // of the fetch that is running
}

func (p *peer) needsFetch() bool { return p.expired || p.renewing || p.mustAck || p.want > p.have }

// subscribesTo reports whether p has a subscription outside of groups that matches topic and is newer than revision.
func (p *peer) subscribesTo(topic string, revision uint64) bool {
	for s := range p.index.Matching(topic) {
		if s.group == "" && p.selectors[s] > revision {
			return true
		}
	}
	return false
}

// expireLocked has the interest of p fetched whatever its revision, and makes Publish wait for it.
func (x *publisher) expireLocked(p *peer) {
	p.expired = true
	x.markLackingLocked(p)
	x.startFetchingLocked(p)
}

// markLackingLocked makes Publish wait for the interest of p.
func (x *publisher) markLackingLocked(p *peer) {
	if _, lacks := x.lacking[p]; !lacks && p.presence != down && !p.exempt {
		x.lacking[p] = time.Now()
	}
}

func (x *publisher) startFetchingLocked(p *peer) {
	// A fetch that runs looks for further changes before it ends. A peer that comes alive gets one from reconcileLocked.
	if !p.fetching && p.presence == alive {
		p.fetching = x.tasks.Start(func() { x.fetch(p) })
	}
}

// renewLeasesLocked fetches the interest that an observer may not use much longer. It does so early enough that
// a steady publisher never waits.
func (x *publisher) renewLeasesLocked() {
	x.renewSearchLocked()
	now := time.Now()
	for _, p := range x.peers {
		renewalRuns := now.Before(p.nextLeaseEnd)
		switch {
		case now.Before(p.renewAt):
			// The lease is in its first half.
		case now.Before(p.leaseEnd):
			// The lease is in its second half. Publish goes on using it during the renewal.
			p.renewing = !renewalRuns
			x.startFetchingLocked(p)
		case renewalRuns:
			// The lease has run out before the reply to its renewal came.
			x.markLackingLocked(p)
		default:
			// There has been no lease yet, or it ran out while nothing was published.
			x.expireLocked(p)
		}
	}
}

// interestWaitLocked returns how much longer a Publish that began then waits for lacking interest.
// The time of a peer runs only once, so a silent one does not delay each message anew.
func (x *publisher) interestWaitLocked(began time.Time) (pause time.Duration) {
	for p := range x.lacking {
		x.hastenFetchLocked(p)
	}
	for p, since := range x.lacking {
		waited := max(time.Since(since), time.Since(began))
		if waited < x.cfg.InterestWait {
			// The round trip is looked up only when this time is over, since that takes system calls.
			return x.cfg.InterestWait - waited
		}
		pause = max(pause, x.cfg.InterestWait+x.firstCallTime(p.name)-waited)
	}
	return pause
}

// exemptSilentPeersLocked stops counting silent peers as lacking if they cannot be hiding a subscriber. Otherwise one member
// that cannot be reached would make every receipt incomplete. The fetches go on.
func (x *publisher) exemptSilentPeersLocked() {
	// A subscriber has met two rendezvous nodes before Known returns. If one peer alone is silent, the other has named it.
	isAlone := len(x.lacking) == 1 && len(x.peers) > 1
	for p, since := range x.lacking {
		if p.offers || len(p.selectors) > 0 || p.presence != alive || p.instance == x.self() {
			// The peer is known to subscribe, its metadata has not arrived, or it is this node.
			continue
		}
		// Later, gossip has brought the offer of any subscriber.
		if isAlone && !p.reported || time.Since(since) > gossipTime {
			p.exempt = true
			delete(x.lacking, p)
		}
	}
}

// noteOfferLocked records whether a live peer offers Service.
func (x *publisher) noteOfferLocked(p *peer, offers bool) {
	p.offers = offers
	if offers {
		x.endExemptionLocked(p)
	}
}

// noteReportedLocked records that p subscribes, ahead of gossip.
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

// announce notes that i has a revision. It returns nil if this node does not publish to i.
func (x *publisher) announce(i instance, revision uint64) *peer {
	x.mu.Lock()
	defer x.mu.Unlock()
	if x.members == nil {
		// This node has never published, so it has no copy to update.
		return nil
	}
	p := x.peerLocked(i)
	if p == nil || revision <= p.have {
		// The peer has left or found no room, or a fetch has overtaken this notification.
		return p
	}
	p.want = max(p.want, revision)
	x.noteReportedLocked(p)
	x.hastenFetchLocked(p)
	// Another node's Known waits for the fetch, so Publish need not. A subscription of this node
	// gets what the node publishes as soon as Subscribe has returned.
	if i == x.self() {
		x.markLackingLocked(p)
	}
	x.startFetchingLocked(p)
	return p
}

// serveNotify returns nil once messages follow that revision of a peer.
func (x *publisher) serveNotify(ctx context.Context, from instance, revision uint64) error {
	p := x.announce(from, revision)
	x.mu.Lock()
	defer x.mu.Unlock()
	if x.members == nil {
		return nil // the first Publish fetches
	}
	for p != nil && p.presence != left && ctx.Err() == nil && !x.draining.Load() {
		if p.presence == alive && p.have >= revision {
			return nil
		}
		x.awaitLocked(ctx, 100*time.Millisecond) // nothing announces draining
	}
	return unicast.ErrBusy
}

// fetch runs until the interest of p is up to date, or p is not alive.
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

// fetchOnceLocked fetches and installs the interest of p. It releases x.mu during the call.
func (x *publisher) fetchOnceLocked(p *peer) error {
	c, lease := x.fetchCallLocked(p)
	wasExpired, wanted, had := p.expired, p.want, p.have
	// The reply will be newer than all notifications so far.
	p.expired, p.renewing, p.want = false, false, 0
	p.nextLeaseEnd = time.Now().Add(lease) // it begins later at the peer, so it ends later there
	x.stats.Fetches++

	x.mu.Unlock()
	in, err := x.requestInterest(p, c)
	x.mu.Lock()

	leaseEnd := p.nextLeaseEnd
	p.nextLeaseEnd = time.Time{}
	if err == nil && p.presence != alive {
		// The peer failed or left during the call. If it returns, it is fetched anew.
		err = errPeerGone
	}
	if err == nil && p.maybeStale && p.want > in.Revision && in.Revision != 0 {
		// The directory has named a later revision during the call, and the held messages have to wait for it.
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
	// If the copy became outdated during the call, Publish waits for the next fetch too.
	if !p.expired && !awaitsOwnChange {
		p.maybeStale = false
		delete(x.lacking, p)
	}
	x.routesChangedLocked()
	return nil
}

// fetchCallLocked returns the call for the next fetch from p, and for an observer how long its reply is valid.
func (x *publisher) fetchCallLocked(p *peer) (c codec.TopicCall, lease time.Duration) {
	c.Op = codec.TopicFetch
	if x.node.IsObserver() {
		c.Op = codec.TopicLease
		lease = minLease
	}
	// Newcomers matter only if this node was not registered all the time; otherwise they notify it.
	withNewcomers := p.expired || p.have == 0 || lease > 0
	switch {
	case p.extended || p.isDeclared:
		if lease > 0 {
			// A far observer needs a longer lease, or each would run out during its own renewal.
			lease = min(max(4*x.roundTripToLocked(p), minLease), maxLease)
		}
		c = codec.TopicCall{Op: codec.TopicFetchChanges, Number: p.have, Newcomers: withNewcomers && x.usesRendezvousLocked(), Lease: lease}
		if x.isSelectiveLocked(p) {
			c.Number |= fetchesSelectively
		}
	case withNewcomers:
		// The peer may run an earlier release. Its reply shows whether it reads the extended formats.
		c.Number = codec.TopicFetchExtended
	}
	return c, lease
}

// requestInterest returns the zero interest for a peer without topics.
func (x *publisher) requestInterest(p *peer, c codec.TopicCall) (codec.TopicInterest, error) {
	reply, err := x.call(p.ctx, p.instance, c)
	if errors.Is(err, unicast.ErrNoListener) {
		return codec.TopicInterest{}, nil
	}
	if err != nil {
		return codec.TopicInterest{}, err
	}
	return parseInterest(reply)
}

// installLocked updates the interest of p, and sends it what its new subscriptions need.
func (x *publisher) installLocked(p *peer, in codec.TopicInterest) error {
	had := p.have
	x.inheritHeldLocked(p)
	if err := x.applyLocked(p, in); err != nil {
		return err
	}
	if p.maxCall == 0 && !p.noTopics { // both hold for the life of an instance, and queued batches rely on that
		p.extended = in.Extended
		p.maxCall = min(in.MaxCall, x.maxCall)
	}

	for _, i := range in.Newcomers.Named {
		if !x.usesRendezvousLocked() || x.deps.directory.Covers(wiring.TopicInstance(i)) {
			continue // the directory names it if it matches
		}
		if newcomer := x.peerLocked(instance{i.Name, i.ID}); newcomer != nil {
			x.noteReportedLocked(newcomer)
		}
	}
	if in.Newcomers.Cut && x.usesRendezvousLocked() {
		// The rendezvous node knows more new subscribers than its reply holds, so any member may be one.
		x.addPeersLocked(unicast.ServiceRep)
	} else if in.Newcomers.Unsteady && had == 0 {
		// The peer doubts that others take it for a rendezvous node, so subscribers may not have called it.
		x.relied = slices.DeleteFunc(x.relied, func(w *peer) bool { return w == p })
	}

	// Only now is it known which of the earlier messages the peer wants.
	x.releaseHeldLocked(p)
	if had == 0 {
		x.queueGapsLocked(p)
	}
	x.replayKeptLocked(p, had)
	return nil
}

// applyLocked updates the selectors of p, and its entries in the publisher's index.
func (x *publisher) applyLocked(p *peer, in codec.TopicInterest) error {
	if in.Since != 0 && len(in.Selectors) == 0 && in.Since == p.have {
		return p.apply(in) // the selectors are the same, as in most renewals
	}
	x.unindexLocked(p)
	err := p.apply(in)
	for s := range p.selectors {
		x.index.Add(s.pattern, p)
	}
	return err
}

func (x *publisher) unindexLocked(p *peer) {
	for s := range p.selectors {
		x.index.Remove(s.pattern, p)
	}
}

// apply replaces or changes the selectors. After an error there are none, so the next fetch gets all.
func (p *peerInterest) apply(in codec.TopicInterest) error {
	follows := in.Since == 0 || in.Since == p.have
	if in.Since == 0 || !follows {
		// The reply is a whole set, or has changes to a revision that this node lacks.
		p.clearSelectors()
	}
	for _, change := range in.Selectors {
		s := selector{change.Pattern, change.Group}
		if p.selectors[s] != 0 {
			delete(p.selectors, s)
			p.index.Remove(s.pattern, s)
			p.selectorBytes -= s.size()
		}
		// A change without a revision is a removal.
		if change.Revision != 0 {
			p.selectors[s] = change.Revision
			p.index.Add(s.pattern, s)
			p.selectorBytes += s.size()
		}
	}
	if !follows || len(p.selectors) > MaxPatterns || p.selectorBytes > maxInterestBytes {
		p.clearSelectors()
		p.expired = true
		return fmt.Errorf("%w: the subscription update exceeds the quotas, or is out of sequence", errMalformed)
	}
	p.have = in.Revision
	p.noTopics = in.Revision == 0
	return nil
}

func (p *peerInterest) clearSelectors() {
	p.have = 0
	p.selectors = make(map[selector]uint64)
	p.index = pattern.Index[selector]{}
	p.selectorBytes = 0
}
