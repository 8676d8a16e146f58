package home

import (
	"math"
	"slices"
	"sync/atomic"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/homeconn"
	"github.com/parley-mesh/parley/cluster/internal/part"
	"github.com/parley-mesh/parley/cluster/internal/roster"
	"github.com/parley-mesh/parley/cluster/internal/wire"
	"github.com/parley-mesh/parley/internal/await"
)

// Leaves keep their current homes, so a restarted member would never get any leaves back. A home with many more leaves
// than another member therefore asks some of them to move to that member. Package leaf has the other side.
//
// The home asks one leaf first, and doubles the number after each round in which the target gains leaves. If the
// target gains none, the home backs off, because the target may be full, overloaded, unreachable for leaves, or
// configured to accept none.

const (
	// settleHeartbeats is how many heartbeat intervals a home waits after a change before it compares loads.
	settleHeartbeats = 5

	// maxMovesPerRound limits how many leaves all homes together send to one member per heartbeat interval.
	maxMovesPerRound = 256

	// A home stops moving leaves to a member once it has at most minImbalance + count/imbalanceDivisor more leaves than
	// that member, where count is its own number of leaves.
	minImbalance     = 4
	imbalanceDivisor = 10

	// redialTimePerLeaf spreads the redials of a lost home's leaves to about 500 per second. If the resulting window
	// is at most minRedialWindow, the leaves do not wait at all.
	redialTimePerLeaf = 2 * time.Millisecond
	minRedialWindow   = 500 * time.Millisecond
)

// stalledTargetBackoff spaces out the attempts to move leaves to a member that does not gain any.
var stalledTargetBackoff = await.Backoff{Min: 5 * time.Second, Max: time.Hour}

type balancer struct {
	part.Env
	conns   *homeconn.Set
	changed chan struct{}
	leaves  atomic.Int64 // number of this home's leaves
	running bool         // guarded by the roster's lock

	targets map[string]*moveTarget // by instance key; used only by run
}

type moveTarget struct {
	isLight bool // the member had far fewer leaves than this home, and has not caught up yet
	asked   int  // leaves asked to move in the latest round; 0 if the target was not chosen
	load    int  // the member's leaf count before that round
	stalls  int  // consecutive rounds without a gain
	next    time.Time
}

func newBalancer(s *Server) *balancer {
	b := &balancer{Env: s.Env, conns: s.Conns, changed: make(chan struct{}, 1), targets: make(map[string]*moveTarget)}
	s.Admitted.Subscribe(func(*Client) { b.noteChangeLocked() })
	s.Dropped.Subscribe(func(*Client) { b.noteChangeLocked() })
	s.Roster.Changes.Subscribe(func(c roster.Change) {
		if r := c.Record; !r.Leaf && !r.Observer && r.Alive() && (!c.Previous.Alive() || c.Previous.Leaf) {
			b.noteChangeLocked() // a member that could be a home has appeared
		}
	})
	return b
}

// IsLargeFleetLocked reports whether some home has so many leaves that they must spread their dials.
func (s *Server) IsLargeFleetLocked() bool {
	window := s.balancer.redialWindow()
	for _, hc := range s.Conns.Homes {
		if s.Roster.IsLeaf() {
			window = max(window, hc.RedialWindow)
		} else { // a member estimates the window, because homes announce it only to leaves
			window = max(window, time.Duration(len(hc.Alive))*redialTimePerLeaf)
		}
	}
	return window > minRedialWindow
}

// redialWindow returns the period over which this home's leaves should spread their redials if they lose it.
func (b *balancer) redialWindow() time.Duration {
	return min(time.Duration(b.leaves.Load())*redialTimePerLeaf, homeconn.MaxRedialWindow)
}

// isOutdatedWindow reports whether a leaf must be sent the current redial window. It tolerates a factor of two, so that
// changes in the number of leaves rarely cause traffic.
func isOutdatedWindow(announced, current time.Duration) bool {
	return current > max(2*announced, minRedialWindow) || current < announced/2
}

// noteChangeLocked schedules a comparison of the loads.
func (b *balancer) noteChangeLocked() {
	count := len(b.conns.Leaves)
	b.leaves.Store(int64(count))
	if count <= minImbalance {
		return
	}
	await.Signal(b.changed)
	if !b.running {
		b.running = b.Go(b.run)
	}
}

func (b *balancer) run() {
	var retry <-chan time.Time
	for {
		select {
		case <-b.changed:
			await.Sleep(b.Ctx, settleHeartbeats*b.Clock.Heartbeat)
		case <-retry:
		case <-b.Ctx.Done():
			return
		}
		for !b.Stopping() && b.moveSome() {
			await.Sleep(b.Ctx, b.Clock.Heartbeat)
		}
		retry = b.nextRetry()
	}
}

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

// moveSome runs one balancing round, and reports whether it asked any leaves to move.
func (b *balancer) moveSome() (unbalanced bool) {
	pool := b.conns.LiveCandidates()
	pool = pool[:min(len(pool), homeconn.Pool)]
	b.Roster.RLock()
	defer b.Roster.RUnlock()
	own := len(b.conns.Leaves)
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
		// Move only this home's share, because the other homes also send leaves to the member.
		batch = min(batch, max(1, min(maxMovesPerRound, excess/2)/len(pool)))
		b.askLocked(member.Name, batch)
		t.asked, t.load = batch, load
		unbalanced = true
	}
	b.targets = targets
	return unbalanced
}

// toleratedExcess returns how many more leaves than another member a home may have. Leaves choose their homes
// randomly, so moves start only when the difference exceeds random variation.
func toleratedExcess(own int, isMoving bool) int {
	const deviations = 3
	if isMoving {
		return minImbalance + own/imbalanceDivisor
	}
	return int(deviations*math.Sqrt(float64(own))) + own/imbalanceDivisor
}

// nextBatch evaluates the previous round from the target's current load, and returns how many leaves the next round
// may move.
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

// loadOfLocked returns a member's leaf count. isKnown is false if its list has not arrived yet.
func (b *balancer) loadOfLocked(member *roster.Record) (load int, isKnown bool) {
	for _, hc := range b.conns.Homes {
		if hc.Name == member.Name {
			return len(hc.Alive), hc.Listed
		}
	}
	return 0, !member.Home
}

// askLocked asks up to count leaves to move to a member. Map iteration order randomizes the choice.
func (b *balancer) askLocked(member string, count int) {
	for key, c := range b.conns.Leaves {
		r := b.Table.Get(key)
		if !r.Alive() || r.Observer || slices.Contains(r.HomeList.Homes, member) {
			continue
		}
		c.Send(wire.FrameRehome, wire.Rehome(member)) // a lost request only slows the balancing
		count--
		if count == 0 {
			return
		}
	}
}
