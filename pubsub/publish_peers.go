package pubsub

import (
	"context"
	"errors"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/messaging/fanout"
	"github.com/parley-mesh/parley/internal/messaging/pattern"
	"github.com/parley-mesh/parley/internal/wiring"
	"github.com/parley-mesh/parley/unicast"
)

const (
	// smallCluster is the cluster size up to which a publisher fetches subscriptions from every member, instead of
	// relying on gossip to show which members subscribe.
	smallCluster = 16

	// reconcileInterval is the longest time between two checks of the member list. Polling is needed because no event
	// signals that a peer has failed to appear in that list within gossipTime.
	reconcileInterval = gossipTime / 2

	// If two checks of the member list are more than sleepTime apart, the process or machine is assumed to have been
	// suspended.
	sleepTime = 3 * reconcileInterval
)

// publisher is the sending side of Topics. mu is never held across a call to a peer.
type publisher struct {
	*Topics
	maxCall  int
	draining atomic.Bool
	pulls    await.TaskGroup // tracks group jobs in flight
	limit    fanout.Limit    // of Acked messages

	mu        sync.Mutex
	closed    bool
	members   <-chan struct{} // closed when members or policy change; nil before the first Publish
	lastCheck time.Time       // last check of the member list, in wall-clock time so that a suspend is counted
	peers     map[instance]*peer
	peerIDs   instancesByName
	down      map[*peer]struct{}
	index     pattern.Index[subscribed] // peers by subscribed pattern
	lacking   map[*peer]time.Time       // peers whose subscriptions Publish is waiting to fetch, and since when
	routes    map[string]*route
	latest    *route // the most recently used entry of routes, or nil
	groups    map[string]*groupQueue
	kept      keptMessages
	number    uint64         // last number assigned to a batch, job, held message, ack or waiter
	progress  await.Notifier // signaled when a fetch or a queue makes progress
	stats     Stats

	// droppedForDown counts the copies dropped because the subscriber had failed. stats.Dropped omits them.
	droppedForDown uint64

	flushes       map[*uint64]bool         // for each blocked Flush, the highest number that it waits for
	ended         *pattern.Index[selector] // patterns of this node's subscriptions that shutdown has closed; nil until closeToSelf runs
	givenUp       tally                    // messages dropped since Drain started; nil before that
	queuedAtClose tally

	declared      declaredTopics
	lastFullCheck time.Time // last check of every peer

	started bool    // rendezvous nodes have been chosen
	digest  uint64  // hash of the live non-leaf members when the rendezvous nodes were chosen
	relied  []*peer // rendezvous nodes relied on to report existing subscribers; nil if there are none
}

// A peer holds a publisher's state for one node instance that may subscribe.
type peer struct {
	contact
	presence presence
	ctx      context.Context // cancelled when the peer is removed
	cancel   context.CancelFunc

	peerInterest
	sendQueue
	awaitedResults
	held heldMessages

	heldThrough uint64 // the messages in declaredTopics.held up to this number have been copied to held
}

func (x *publisher) init(t *Topics) {
	x.Topics = t
	x.maxCall = maxCallOf(t.mail)
	x.peers = make(map[instance]*peer)
	x.peerIDs = make(instancesByName)
	x.down = make(map[*peer]struct{})
	x.declared.topics = make(map[string]uint64)
	x.declared.used = make(map[string]time.Time)
	x.declared.wake = make(chan struct{}, 1)
	x.declared.held.memory = friend.Of(t.mail).Budget().Account(t.cfg.QueueBytes)
	x.lacking = make(map[*peer]time.Time)
	x.flushes = make(map[*uint64]bool)
	x.routes = make(map[string]*route)
	x.groups = make(map[string]*groupQueue)
}

func (x *publisher) close() {
	defer x.closeGroups()
	x.mu.Lock()
	defer x.mu.Unlock()
	if !x.closed {
		x.queuedAtClose = x.queuedLocked(x.number)
	}
	x.closed = true
	for _, p := range x.peers {
		x.removeLocked(p)
	}
	x.dropUnconfirmedLocked()
	x.progress.Notify()
}

func (x *publisher) nextNumberLocked() uint64 {
	x.number++
	return x.number
}

// awaitLocked releases x.mu and waits up to d for x.progress to be signaled.
func (x *publisher) awaitLocked(ctx context.Context, d time.Duration) {
	progress := x.progress.Next()
	x.mu.Unlock()
	wait(ctx, progress, d)
	x.mu.Lock()
}

func (x *publisher) syncMembersLocked() {
	if x.members == nil {
		x.updateViewLocked()
		if x.usesRendezvousLocked() {
			x.addFailedSubscribersLocked()
		}
		x.reconcileLocked()
		x.tasks.Start(x.searchSubscribers)
		x.tasks.Start(x.watchMembers)
	}
	select {
	case <-x.members:
		x.reconcileLocked()
	default:
	}
}

// addFailedSubscribersLocked adds as peers the failed members that had subscriptions, so that they can be told later
// how many messages they missed. The topic directory reports failed leaves.
func (x *publisher) addFailedSubscribersLocked() {
	members := x.node.Gossipers
	if x.declared.view.IsFlat {
		members = x.node.Members
	}
	for _, m := range members() {
		if _, offers := m.Services[Service]; !offers || m.Status != cluster.Failed {
			continue
		}
		if p := x.peerLocked(instance{m.Name, m.Instance}); p != nil {
			p.offers = true
		}
	}
}

func (x *publisher) watchMembers() {
	ticker := x.node.Ticker()
	for lastCheck := time.Now(); await.Sleep(x.ctx, minGap-time.Since(lastCheck)); {
		x.mu.Lock()
		x.reconcileLocked()
		changed, matched := x.members, x.declared.matched
		x.mu.Unlock()
		lastCheck = time.Now()
		select {
		case <-changed:
		case <-matched:
		case <-time.After(ticker.Until(reconcileInterval)):
		case <-x.ctx.Done():
		case <-x.node.Done():
			return
		}
	}
}

// reconcileLocked updates the peers from the member list, and adds the subscribers that the topic directory has
// reported. If only leaves have changed, it normally checks only those leaves.
func (x *publisher) reconcileLocked() {
	x.members = x.node.GroupsChanged()
	hasNewView := x.updateViewLocked()
	var updates wiring.TopicUpdates
	updates, x.declared.matched = x.directory.TakeUpdates()
	if !x.node.IsObserver() {
		x.peerLocked(x.self())
	}
	// Detect a suspend, during which members may have forgotten this node and stopped notifying it.
	now := time.Now().Round(0)
	slept := !x.lastCheck.IsZero() && now.Sub(x.lastCheck) > sleepTime
	x.lastCheck = now

	if slept || hasNewView || updates.Members || x.declared.view.IsFlat || time.Since(x.lastFullCheck) >= reconcileInterval/2 {
		x.reconcileAllLocked(slept)
	} else {
		for name := range updates.Leaves {
			for _, id := range slices.Clone(x.peerIDs[name]) {
				x.updatePresenceLocked(x.peers[instance{name, id}], false)
			}
		}
	}
	for i, revision := range updates.Subscribers {
		x.noteSubscriberLocked(instance{i.Name, i.ID}, revision)
	}
	x.routesChangedLocked()
}

func (x *publisher) reconcileAllLocked(slept bool) {
	x.lastFullCheck = time.Now()
	before := len(x.peers)
	for _, p := range x.peers {
		x.updatePresenceLocked(p, slept)
	}
	var offers map[string]bool
	if x.usesRendezvousLocked() {
		offers = x.recipients(Service)
		x.findPeersLocked(offers, len(x.peers) < before)
	}
	for _, p := range x.peers {
		if p.presence != alive {
			continue
		}
		if offered, isListed := offers[p.name]; isListed {
			x.noteOfferLocked(p, offered)
		}
		x.expireHeldLocked(p)
	}
	if held := &x.declared.held; held.isExpired() {
		x.noteGivenUpLocked(lackingNames(x.declared.lacking)[0], len(held.messages))
		x.dropUnconfirmedLocked()
	}
}

func (x *publisher) updatePresenceLocked(p *peer, slept bool) {
	was := p.presence
	p.presence = x.locate(&p.contact)
	if p.presence != down {
		delete(x.down, p)
	}
	switch {
	case p.presence == left:
		x.removeLocked(p)
	case p.presence == down && was != down:
		x.down[p] = struct{}{}
		delete(x.lacking, p)
		x.giveUpLocked(p)
	case p.presence == alive && (was != alive || slept):
		// The peer has just appeared or recovered, or this node was suspended. Notifications may have been missed.
		x.expireLocked(p)
		x.startSendingLocked(p)
	}
}

// findPeersLocked adds the subscribing members and the rendezvous nodes as peers. live is keyed by the names of the
// other live members.
func (x *publisher) findPeersLocked(live map[string]bool, departures bool) {
	var digest uint64
	hasLeaves := x.declared.view.HasHomes
	for name := range live {
		if x.node.IsLeaf(name) {
			hasLeaves = true
		} else {
			digest += hashOf(name)
		}
	}
	// In a small cluster, fetch from every member. Skip this if there are leaves, to avoid contacting those without
	// subscriptions.
	if len(live) < smallCluster && !hasLeaves {
		x.addPeersLocked(unicast.ServiceRep)
		return
	}
	x.addPeersLocked(Service)
	if x.started && !departures && digest == x.digest {
		return // the rendezvous nodes are unchanged, and recomputing them would copy the member list
	}
	x.digest = digest
	var steady []*peer
	for i, isSteady := range x.rendezvousNodes() {
		if p := x.peerLocked(i); p != nil && isSteady {
			steady = append(steady, p)
		}
	}
	// Rendezvous nodes are chosen again when the membership changes, but this node waits only for the initial ones.
	// They report the subscribers that predate its first Publish. Later subscribers discover this node and notify it
	// directly.
	if !x.started {
		x.started = true
		x.relyOnLocked(steady)
	}
}

func (x *publisher) addPeersLocked(service string) {
	for _, i := range x.instancesWith(service) {
		x.peerLocked(i)
	}
}

// relyOnLocked selects the rendezvous nodes from which this publisher learns of recent subscribers: those that have
// replied or may still reply. If fewer than a quorum remain, the publisher fetches subscriptions from every member
// instead.
func (x *publisher) relyOnLocked(rendezvous []*peer) {
	x.relied = slices.DeleteFunc(rendezvous, func(p *peer) bool { return p.have == 0 && (p.presence != alive || p.noTopics) })
	if len(x.relied) < quorum {
		x.relied = nil
		x.addPeersLocked(unicast.ServiceRep)
	}
}

// peerLocked returns the peer for i, adding it if necessary. It returns nil if i has left or admit rejects it.
func (x *publisher) peerLocked(i instance) *peer {
	if p := x.peers[i]; p != nil || x.closed {
		return p
	}
	p := &peer{contact: x.newContact(i)}
	p.presence = x.locate(&p.contact)
	if p.presence == left || x.admit(len(x.peers), x.peerIDs, i) != nil {
		return nil
	}
	p.ctx, p.cancel = context.WithCancel(x.ctx)
	p.memory = friend.Of(x.mail).Budget().Account(0)
	p.held.memory = friend.Of(x.mail).Budget().Account(x.cfg.QueueBytes)
	x.peers[i] = p
	x.peerIDs.add(i)
	if p.presence == down {
		x.down[p] = struct{}{}
	}
	x.inheritHeldLocked(p)
	x.expireLocked(p)
	return p
}

func (x *publisher) removeLocked(p *peer) {
	p.presence = left
	p.cancel()
	x.giveUpLocked(p)
	x.kept.forget(p)
	x.unindexLocked(p)
	delete(x.peers, p.instance)
	x.peerIDs.remove(p.instance)
	delete(x.down, p)
	delete(x.lacking, p)
}

func (x *publisher) giveUpLocked(p *peer) {
	why := errPeerGone
	if x.closed {
		why = ErrClosed
	}
	if x.givenUp != nil && p.maySubscribe() && x.hasFailed(p) {
		// Count the drops for Drain's error, because this node will be gone before it can report them to the peer.
		x.noteGivenUpLocked(p.name, p.countMessages(x.number))
	}
	x.dropHeldLocked(p)
	x.dropQueueLocked(p, why)
	p.failResults(why)
	p.wake()
}

var errPeerGone = errors.New("the node has left or failed")
