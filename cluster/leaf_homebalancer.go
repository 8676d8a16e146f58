package cluster

import (
	"math"
	"slices"
	"sync/atomic"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/roster"
	"github.com/parley-mesh/parley/cluster/internal/wire"
	"github.com/parley-mesh/parley/internal/await"
)

// Leaves keep the homes that they have, so a member that has restarted would stay empty. A home with many more leaves than
// another member therefore asks some of them to move there. leaf_balance.go has the leaf's side.
//
// The home asks one leaf first, and doubles the number in each round after which the target has gained leaves. Otherwise
// it backs off, because the target may be full, overloaded, unreachable for leaves, or configured to take none.

const (
	// settleHeartbeats is how long a home waits after a change before it compares loads.
	settleHeartbeats = 5

	// maxMovesPerRound bounds the leaves that all homes together send to one member in a beat.
	maxMovesPerRound = 256

	// A home stops moving leaves at an excess of minImbalance, plus its own leaves divided by imbalanceDivisor.
	minImbalance     = 4
	imbalanceDivisor = 10

	// redialTimePerLeaf makes the leaves of a lost home dial at about 500 per second in total. Up to minRedialWindow they
	// do not wait at all.
	redialTimePerLeaf = 2 * time.Millisecond
	minRedialWindow   = 500 * time.Millisecond
)

// stalledTargetBackoff spaces the attempts to move leaves to a member that does not gain any.
var stalledTargetBackoff = await.Backoff{Min: 5 * time.Second, Max: time.Hour}

// balancer moves leaves from this home to less loaded members.
type balancer struct {
	idleProtocol
	node    *Node
	changed chan struct{} // buffered: wakes run
	leaves  atomic.Int64  // of this home
	running bool          // guarded by Node.mu

	targets map[string]*moveTarget // by key; only run uses it
}

// moveTarget is the state of the moves to one member.
type moveTarget struct {
	isLight bool // it had far fewer leaves than this home, and has not caught up yet
	asked   int  // leaves in the latest round; 0 if the target was not chosen
	load    int  // its leaves before that round
	stalls  int  // consecutive rounds without a gain
	next    time.Time
}

func newBalancer(n *Node) *balancer {
	return &balancer{node: n, changed: make(chan struct{}, 1), targets: make(map[string]*moveTarget)}
}

// redialWindow returns the time for a FrameRedialWindow.
func (b *balancer) redialWindow() time.Duration {
	return min(time.Duration(b.leaves.Load())*redialTimePerLeaf, maxRedialWindow)
}

// isOutdatedWindow reports whether a leaf must be sent the current window. It tolerates a factor of two, so that the
// arrivals and departures of other leaves cost a leaf nothing.
func isOutdatedWindow(announced, current time.Duration) bool {
	return current > max(2*announced, minRedialWindow) || current < announced/2
}

// clientAdmittedLocked implements controlProtocol. Node.mu is held.
func (b *balancer) clientAdmittedLocked(*client) { b.noteChangeLocked() }

// clientDroppedLocked implements controlProtocol. Node.mu is held.
func (b *balancer) clientDroppedLocked(*client) { b.noteChangeLocked() }

// recordStoredLocked notices each new member that could be a home. Node.mu is held.
func (b *balancer) recordStoredLocked(previous, r *roster.Record) {
	if !r.Leaf && !r.Observer && r.Alive() && (!previous.Alive() || previous.Leaf) {
		b.noteChangeLocked()
	}
}

// noteChangeLocked has the loads compared again soon. Node.mu is held.
func (b *balancer) noteChangeLocked() {
	count := b.node.homeServer.countLocked()
	b.leaves.Store(int64(count))
	if count <= minImbalance {
		return
	}
	await.Signal(b.changed)
	if !b.running {
		b.running = b.node.spawn(b.run)
	}
}

// run balances after each change, until the node stops.
func (b *balancer) run() {
	n := b.node
	var retry <-chan time.Time
	for {
		select {
		case <-b.changed:
			await.Sleep(n.ctx, settleHeartbeats*n.settings.heartbeatInterval())
		case <-retry:
		case <-n.ctx.Done():
			return
		}
		for !n.stopping() && b.moveSome() {
			await.Sleep(n.ctx, n.settings.heartbeatInterval())
		}
		retry = b.nextRetry()
	}
}

// nextRetry returns a channel that fires when the backoff of some target expires, or nil.
func (b *balancer) nextRetry() <-chan time.Time {
	var delays []time.Duration
	for _, t := range b.targets {
		if pause := time.Until(t.next); pause > 0 {
			delays = append(delays, pause)
		}
	}
	if len(delays) == 0 {
		return nil
	}
	return time.After(slices.Min(delays))
}

// moveSome runs one round, and reports whether some member was worth moving leaves to.
func (b *balancer) moveSome() (unbalanced bool) {
	n := b.node
	pool := slices.DeleteFunc(n.homeCandidates(), func(r *roster.Record) bool { return !r.Alive() })
	pool = pool[:min(len(pool), homePool)]
	n.mu.RLock()
	defer n.mu.RUnlock()
	own := n.homeServer.countLocked()
	targets := make(map[string]*moveTarget, len(pool))
	for _, member := range pool {
		t := b.targets[member.Key]
		if t == nil {
			t = new(moveTarget)
		}
		targets[member.Key] = t
		load, isKnown := b.loadOfLocked(member)
		batch := t.nextBatch(load)
		excess := own - load
		if isKnown {
			t.isLight = excess > toleratedExcess(own, t.isLight)
		}
		if !isKnown || !t.isLight || time.Now().Before(t.next) {
			continue
		}
		// The other homes send leaves there too.
		batch = min(batch, max(1, min(maxMovesPerRound, excess/2)/len(pool)))
		b.askLocked(member.Name, batch)
		t.asked, t.load = batch, load
		unbalanced = true
	}
	b.targets = targets
	return unbalanced
}

// toleratedExcess returns how many more leaves than another member a home may have. The leaves' own choice is random, so
// moves begin only at a difference that chance does not explain.
func toleratedExcess(own int, isMoving bool) int {
	const deviations = 3
	if isMoving {
		return minImbalance + own/imbalanceDivisor
	}
	return int(deviations*math.Sqrt(float64(own))) + own/imbalanceDivisor
}

// nextBatch judges the latest round by the target's current load, and returns how many leaves the next may move.
func (t *moveTarget) nextBatch(load int) int {
	asked := t.asked
	t.asked = 0
	switch {
	case asked == 0:
		return 1
	case load > t.load:
		t.stalls = 0
		return 2 * asked
	}
	t.next = time.Now().Add(stalledTargetBackoff.After(t.stalls))
	t.stalls++
	return 1
}

// loadOfLocked returns the number of a member's leaves, unless its list is still to come. Node.mu is held.
func (b *balancer) loadOfLocked(member *roster.Record) (load int, isKnown bool) {
	for _, hc := range b.node.presence.conns {
		if hc.name == member.Name {
			return len(hc.vouches), hc.listed
		}
	}
	return 0, !member.Home
}

// askLocked asks up to count leaves to move to a member. The order of the map makes the choice random. Node.mu is held.
func (b *balancer) askLocked(member string, count int) {
	for key, c := range b.node.homeServer.leaves {
		r := b.node.table.Get(key)
		if c.level < wire.LevelFleet || !r.Alive() || r.Observer || slices.Contains(r.HomeList.Homes, member) {
			continue
		}
		c.conn.Send(wire.FrameRehome, wire.Rehome(member)) // a lost request only slows the balancing
		count--
		if count == 0 {
			return
		}
	}
}
