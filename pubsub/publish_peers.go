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
	"github.com/parley-mesh/parley/internal/messaging/pattern"
	"github.com/parley-mesh/parley/internal/wiring"
	"github.com/parley-mesh/parley/unicast"
)

const (
	// Up to this many members, a publisher fetches from all. It then needs no gossip to hear of a subscription.
	smallCluster = 16

	// reconcileInterval is the longest time between two looks at the members. An unlisted peer expires without news.
	reconcileInterval = gossipTime / 2

	// sleepTime is the pause between two looks that shows that the process or its machine has slept.
	sleepTime = 3 * reconcileInterval
)

// publisher is the sending half of a node. Its lock is never held across a call to a peer.
type publisher struct {
	*Topics
	maxCall  int
	draining atomic.Bool
	pulls    await.TaskGroup // the jobs of groups that are at members

	mu        sync.Mutex
	closed    bool
	members   <-chan struct{} // closed when members or policy change; nil before the first Publish
	lastCheck time.Time       // at the members; by the wall clock, which also counts a machine's sleep
	peers     map[instance]*peer
	peerIDs   instancesByName
	down      map[*peer]struct{}   // the peers with that presence
	index     pattern.Index[*peer] // by the patterns of their fetched interest
	lacking   map[*peer]time.Time  // since when Publish waits for the interest of each
	routes    map[string]*route
	latest    *route // of routes, or nil
	groups    map[string]*groupQueue
	kept      keptMessages
	number    uint64         // of the latest batch, job, ack or waiter
	progress  await.Notifier // of a fetch or a queue
	stats     Stats

	droppedForDown uint64 // copies for the subscribers in Receipt.Down, which stats.Dropped omits

	flushes       map[*uint64]bool         // for each waiting Flush, the number up to which it waits
	ended         *pattern.Index[selector] // nil before closeToSelf
	givenUp       tally                    // since Drain began; nil before
	queuedAtClose tally

	declared      declaredTopics
	lastFullCheck time.Time // at every peer

	started bool    // rendezvous nodes have been chosen
	digest  uint64  // of the live members, without leaves, when the rendezvous nodes were chosen
	relied  []*peer // the steady rendezvous nodes of the first choice; nil if it fetched from all members
}

// peer is a member as its publisher sees it.
type peer struct {
	contact
	presence presence
	ctx      context.Context // ends when it is removed
	cancel   context.CancelFunc

	peerInterest
	sendQueue
	awaitedResults
	held heldMessages

	heldThrough uint64 // the number up to which it has inherited the messages that are held for the directory's answer
}

func (x *publisher) init(t *Topics) {
	x.Topics = t
	x.maxCall = t.mail.MaxReserved()
	x.peers = make(map[instance]*peer)
	x.peerIDs = make(instancesByName)
	x.down = make(map[*peer]struct{})
	x.declared.topics = make(map[string]uint64)
	x.declared.used = make(map[string]time.Time)
	x.declared.wake = make(chan struct{}, 1)
	x.declared.held.memory = t.mail.Budget().Account(t.cfg.QueueBytes)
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

// awaitLocked releases x.mu until there is progress, for at most d.
func (x *publisher) awaitLocked(ctx context.Context, d time.Duration) {
	progress := x.progress.Next()
	x.mu.Unlock()
	wait(ctx, progress, d)
	x.mu.Lock()
}

// syncMembersLocked brings the peers up to date if the members have changed.
func (x *publisher) syncMembersLocked() {
	if x.members == nil {
		// This is the first Publish. Until now the node has followed no member.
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

// addFailedSubscribersLocked adds the members that offered Service when they failed, so that they learn what they miss.
// The topic directory names the failed leaves.
func (x *publisher) addFailedSubscribersLocked() {
	members := x.deps.gossipers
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

// watchMembers follows the members and the topic directory between calls of Publish.
func (x *publisher) watchMembers() {
	ticker := x.deps.node.Ticker()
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

// reconcileLocked compares the peers with the member list, and adds the subscribers that the topic directory has named.
// If only leaves have changed, its cost does not depend on the number of peers.
func (x *publisher) reconcileLocked() {
	x.members = x.node.GroupsChanged()
	hasNewView := x.updateViewLocked()
	var updates wiring.TopicUpdates
	updates, x.declared.matched = x.deps.directory.TakeUpdates()
	if !x.node.IsObserver() {
		x.peerLocked(x.self())
	}
	// Members may have forgotten this node while it slept, and then they have notified it of nothing.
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

// reconcileAllLocked checks every peer, and adds the members that should be peers.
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

// updatePresenceLocked applies what the member list says of p.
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
		// The peer has just failed. Publish stops waiting for it, and its unsent messages become gaps.
		x.down[p] = struct{}{}
		delete(x.lacking, p)
		x.giveUpLocked(p)
	case p.presence == alive && (was != alive || slept):
		// The peer is newly listed or back, or this node has slept. Notifications may have been missed.
		x.expireLocked(p)
		x.startSendingLocked(p)
	}
}

// findPeersLocked adds the members that subscribe, and the rendezvous nodes. live has the other live members.
func (x *publisher) findPeersLocked(live map[string]bool, departures bool) {
	var digest uint64
	hasLeaves := x.declared.view.HasHomes
	for name := range live {
		if x.deps.leaves.IsLeaf(name) {
			hasLeaves = true
		} else {
			digest += hashOf(name)
		}
	}
	if len(live) < smallCluster && !hasLeaves { // a leaf without subscriptions is left alone
		x.addPeersLocked(unicast.ServiceRep)
		return
	}
	x.addPeersLocked(Service)
	if x.started && !departures && digest == x.digest {
		return // the rendezvous nodes are the same, and choosing them copies the member list
	}
	x.digest = digest
	var steady []*peer
	for i, isSteady := range x.rendezvousNodes() {
		if p := x.peerLocked(i); p != nil && isSteady {
			steady = append(steady, p)
		}
	}
	// Only the first choice matters: later subscribers find this node registered with the rendezvous nodes.
	if !x.started {
		x.started = true
		x.relyOnLocked(steady)
	}
}

// addPeersLocked adds the live members that offer service.
func (x *publisher) addPeersLocked(service string) {
	for _, i := range x.instancesWith(service) {
		x.peerLocked(i)
	}
}

// relyOnLocked keeps the rendezvous nodes that have named their new subscribers, or may still do so. Without a quorum of
// those it fetches from all members.
func (x *publisher) relyOnLocked(rendezvous []*peer) {
	x.relied = slices.DeleteFunc(rendezvous, func(p *peer) bool { return p.have == 0 && (p.presence != alive || p.noTopics) })
	if len(x.relied) < quorum {
		x.relied = nil
		x.addPeersLocked(unicast.ServiceRep)
	}
}

// peerLocked returns the peer i, which it adds if need be. It returns nil if i has left or there is no room.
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
	p.memory = x.mail.Budget().Account(0)
	p.held.memory = x.mail.Budget().Account(x.cfg.QueueBytes)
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

// giveUpLocked ends the waiting for a peer that is down or has left.
func (x *publisher) giveUpLocked(p *peer) {
	why := errPeerGone
	if x.closed {
		why = ErrClosed
	}
	if x.givenUp != nil && p.maySubscribe() && x.hasFailed(p) {
		// This node is stopping, and will not be there to report the gaps when the peer returns.
		x.noteGivenUpLocked(p.name, p.countMessages(x.number))
	}
	x.dropHeldLocked(p)
	x.dropQueueLocked(p, why)
	p.failResults(why)
	p.wake()
}

var errPeerGone = errors.New("the node has left or failed")
