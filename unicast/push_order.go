package unicast

import (
	"context"
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/limit/lru"
	"github.com/parley-mesh/parley/internal/net/underlay"
	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
	"github.com/parley-mesh/parley/sp"
	"github.com/parley-mesh/parley/unicast/internal/series"
)

// pushOrder keeps each sender's pushes in order across reconnects and restarts.
//
// A sender uses one push connection at a time, but an abandoned connection may still deliver pushes after the next
// one has opened. Each connection is therefore represented by a lane, and a new lane waits until its predecessor has
// handled the pushes that have arrived. Pushes that arrive on the old lane after that are dropped and counted, so the
// handler may see gaps but never reordering.
type pushOrder struct {
	m *Messenger

	mu       sync.Mutex
	lanes    lru.Map[instanceKey, *lane] // the newest lane of each sending instance
	added    int
	reopened bool // an earlier Messenger of this instance may have received pushes
}

// orderedSenders is the minimum number of lanes that the cache retains.
const orderedSenders = maxIncoming

// isCompleteLocked reports whether o.lanes has an entry for every instance that has ever pushed to this instance.
func (o *pushOrder) isCompleteLocked() bool { return !o.reopened && o.added <= orderedSenders }

func (o *pushOrder) lane(key instanceKey) *lane {
	o.mu.Lock()
	defer o.mu.Unlock()
	l, _ := o.lanes.Get(key, orderedSenders)
	return l
}

// follow makes next the newest lane of its sender, and returns the previous lane, or nil. complete is the result of
// isCompleteLocked. If previous is the same connection or a newer one, follow changes nothing and ok is false.
func (o *pushOrder) follow(next *lane) (previous *lane, complete, ok bool) {
	o.mu.Lock()
	defer o.mu.Unlock()
	previous, _ = o.lanes.Get(next.instanceKey, orderedSenders)
	if previous != nil && (previous.conn == next.conn || next.firstSeq < previous.firstSeq) {
		// The connection already has a lane, or an older connection's first push arrived late.
		return previous, false, false
	}
	complete = o.isCompleteLocked()
	if previous == nil {
		o.added++
	}
	o.lanes.Put(next.instanceKey, next, orderedSenders)
	return previous, complete, true
}

// confirmation returns the reply to a ping on protocol.TopicPushed: the number of pushes in the sender's series that
// need not be resent. It returns nil if that number is unknown.
func (o *pushOrder) confirmation(env *wirefmt.Envelope) []byte {
	id, _ := series.ParseNumber(env.Body)
	o.mu.Lock()
	defer o.mu.Unlock()
	l, _ := o.lanes.Get(instanceKey{env.From, env.ID.Instance()}, orderedSenders)
	switch {
	case l.isOf(id):
		return series.AppendNumber(nil, l.passed())
	case l != nil || o.isCompleteLocked(): // the first push of the series has not arrived yet
		return series.AppendNumber(nil, 0)
	}
	return nil
}

// beginPush waits until the push env may be handled. If it returns true, the caller must call conn.endPush. Otherwise,
// the push is a duplicate or arrived too late, and the caller must drop it. beginPush does any counting of such pushes.
func (o *pushOrder) beginPush(ctx context.Context, conn *inboundConn, env *wirefmt.Envelope, in *sp.Inbound) bool {
	if !conn.lane.carries(env) {
		conn.lane = o.admitLane(ctx, newLane(env, in, conn.start))
	}
	switch {
	case conn.lane == nil:
		o.reportOvertaken(env, "superseded by pushes sent after the sender restarted")
	case !conn.lane.begin():
		// The lane is closed. Count the drop, unless the next lane resends the push or counts it as missing.
		if !conn.lane.covered.Load() {
			o.reportOvertaken(env, "superseded by pushes on a newer connection")
		}
	case conn.pushFrames() <= conn.lane.skip:
		// The sender has resent a push that already arrived on the previous connection.
		conn.endPush()
	default:
		return true
	}
	return false
}

// admitLane waits for the sender's earlier lanes to finish, and returns the lane that the connection must use, which is
// normally next. It returns nil if the sender has restarted and its new instance has already pushed.
func (o *pushOrder) admitLane(ctx context.Context, next *lane) *lane {
	m := o.m
	lineage := o.awaitLineage(ctx, next.instanceKey)
	if slices.Contains(lineage.Former, next.instance) && o.lane(instanceKey{next.name, lineage.Current}) != nil {
		return nil
	}
	previous, complete, ok := o.follow(next)
	switch {
	case !ok && previous.conn == next.conn:
		return previous
	case !ok:
		// A newer connection has already started, so every push on this one is too late.
		next.closeFor(previous)
		return next
	}

	if previous != nil {
		previous.handOver(ctx, next)
	}
	if lineage.Current == next.instance {
		// After a restart, first handle the pushes that have arrived from the sender's earlier instances.
		for _, former := range lineage.Former {
			if l := o.lane(instanceKey{next.name, former}); l != nil {
				l.handOver(ctx, next)
			}
		}
	}
	if missing := next.open(previous, complete); missing > 0 {
		m.counters.kinds[codec.KindPush].missing.Add(missing)
		m.counters.losses.dropped(next.name, func(d *DroppedPushes) { d.Missing += missing })
		m.quiet.Warn("pushes to this node were lost in transit", slog.String("peer", next.name), slog.Uint64("messages", missing))
	}
	return next
}

// awaitLineage returns the current and former instances of a sender. A restarted sender's pushes can arrive before the
// gossip about its restart. awaitLineage therefore waits up to overtakeWait for that gossip if the pushing instance is
// unknown and the listed instance is still connected.
func (o *pushOrder) awaitLineage(ctx context.Context, from instanceKey) underlay.Lineage {
	backoff := await.Backoff{Min: 10 * time.Millisecond, Max: overtakeWait / 10}
	for begun := time.Now(); ; {
		lineage := o.m.pool.Paths.Lineage(from.name, from.instance)
		listed := o.lane(instanceKey{from.name, lineage.Current})
		if !lineage.Unknown || listed == nil || listed.hasEnded() || time.Since(begun) >= overtakeWait || !backoff.Sleep(ctx) {
			return lineage
		}
	}
}

func (o *pushOrder) reportOvertaken(env *wirefmt.Envelope, why string) {
	m := o.m
	m.counters.addArrival(env)
	m.counters.of(env).overtaken.Add(1)
	m.counters.losses.dropped(env.From, func(d *DroppedPushes) { d.Overtaken++ })
	m.quiet.Warn("push dropped: "+why, slog.String("peer", env.From), slog.String("topic", env.Topic), slog.String("id", env.ID.String()))
}

// A lane tracks one connection that carries a sender's pushes, and its position in the sender's series. A series is
// the numbered sequence of pushes from one instance to another; see package series.
type lane struct {
	instanceKey
	conn     <-chan struct{} // identifies the connection; closed once it is disconnected and its pushes are handled
	firstSeq uint64          // the sequence number of its first push
	start    series.Start    // zero if the connection starts a new series

	state   atomic.Uint64 // a push count and flags; see laneBusy
	floor   atomic.Uint64 // number of pushes in the series that precede this lane, including missing ones; 0 until open is called
	covered atomic.Bool   // pushes that arrive after the lane is closed are resent on the next lane, or counted there as missing

	// Only the goroutine that reads the connection uses these.
	skip  uint64 // number of initial pushes to skip because an earlier lane already delivered them
	ended uint64 // number of pushes already counted in state
}

// These are the parts of lane.state. Packing them into one word means that a push costs only two atomic operations,
// and that a lane cannot be closed between the check and the start of a handler.
const (
	laneBusy   = 1       // the lane is waiting for its predecessors, or handling a push
	lanePush   = 2       // the increment for each finished push
	laneClosed = 1 << 63 // no further push may start
)

// overtakeWait is how long a new connection waits for a silent predecessor to close. The predecessor normally closes
// immediately, unless its network path is down.
const overtakeWait = time.Second

// newLane returns a lane for the connection on which env arrived. The lane is busy until open is called.
func newLane(env *wirefmt.Envelope, in *sp.Inbound, start series.Start) *lane {
	l := &lane{instanceKey: instanceKey{env.From, env.ID.Instance()}, conn: in.Done, firstSeq: env.ID.Seq(), start: start}
	l.state.Store(laneBusy)
	return l
}

// l may be nil.
func (l *lane) carries(env *wirefmt.Envelope) bool {
	return l != nil && l.instance == env.ID.Instance() && l.name == env.From
}

func (l *lane) continuesSeries() bool { return l.start.ID != 0 }

// isOf reports whether l, which may be nil, belongs to the series with the given ID.
func (l *lane) isOf(id uint64) bool {
	return l != nil && (l.start.ID == id || !l.continuesSeries() && l.firstSeq > id)
}

// passed returns the number of pushes in the series that need not be resent.
func (l *lane) passed() uint64 {
	count := l.state.Load() &^ laneClosed / lanePush
	if count == 0 {
		// Until the lane is open, start.First is only the sender's claim, and the previous lane may still deliver
		// earlier pushes.
		return l.floor.Load()
	}
	return max(l.floor.Load(), l.start.First+count)
}

// open allows l to start handling pushes, and returns the number of pushes lost between the previous lane and l.
// previous must be closed or nil. If it is nil, complete distinguishes a sender that had no earlier lane (true) from
// one whose lane may have been evicted (false).
func (l *lane) open(previous *lane, complete bool) (missing uint64) {
	var passed uint64
	switch {
	case !l.continuesSeries():
		// A new series has no earlier pushes that could be missing or duplicated.
	case previous.isOf(l.start.ID):
		// This is an ordinary reconnect, which continues the series of the previous connection.
		passed = previous.passed()
	case previous == nil && !complete: // the history is unknown, so any resent push may already have been handled
		passed = l.start.First + l.start.Repeats
	}
	floor := max(passed, l.start.First)
	l.skip = min(floor-l.start.First, l.start.Repeats)
	l.floor.Store(floor)
	l.state.And(^uint64(laneBusy))
	return floor - passed
}

// begin marks l as busy, and returns false if l is closed. If it returns true, the caller must call end.
func (l *lane) begin() bool {
	state := l.state.Load()
	return state&laneClosed == 0 && l.state.CompareAndSwap(state, state|laneBusy)
}

// end clears the busy mark. pushes is the total number of pushes received on the connection.
func (l *lane) end(pushes uint64) {
	l.state.Add((pushes-l.ended)*lanePush - laneBusy)
	l.ended = pushes
}

func (l *lane) hasEnded() bool {
	select {
	case <-l.conn:
		return true
	default:
		return false
	}
}

func (l *lane) isContinuedBy(next *lane) bool {
	return next.instance == l.instance && next.continuesSeries() && l.isOf(next.start.ID)
}

// closeFor closes l, so that it starts no further pushes. next is its successor.
func (l *lane) closeFor(next *lane) {
	if l.isContinuedBy(next) {
		l.covered.Store(true)
	}
	l.state.Or(laneClosed)
}

// handOver closes l in favor of its successor, and waits for its running handler. If l may still deliver pushes that
// the successor does not resend, handOver first waits until the connection of l has closed or has been silent for
// overtakeWait.
func (l *lane) handOver(ctx context.Context, next *lane) {
	backoff := await.Backoff{Min: time.Millisecond, Max: overtakeWait / 4}
	last, since := l.state.Load(), time.Now()
	for ctx.Err() == nil {
		if state := l.state.Load(); state != last || state&laneBusy != 0 {
			last, since = state, time.Now()
		}
		isRepeated := l.isContinuedBy(next) && next.start.First <= l.passed()
		if isRepeated || l.hasEnded() || time.Since(since) >= overtakeWait {
			l.closeFor(next)
		}
		if l.state.Load()&(laneClosed|laneBusy) == laneClosed || l.hasEnded() {
			break
		}
		select {
		case <-l.conn:
		case <-ctx.Done():
		case <-time.After(backoff.Next()):
		}
	}
	l.closeFor(next)
}
