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
	"github.com/parley-mesh/parley/sp"
	"github.com/parley-mesh/parley/unicast/internal/series"
)

// pushOrder keeps a sender's pushes in order across its connections and its restarts. An instance has one connection at a
// time, but an abandoned one may still bring pushes when the next has begun. Pushes that have arrived are handled
// first. Later ones are dropped and counted: there may be gaps, but nothing goes backwards.
type pushOrder struct {
	m *Messenger

	mu       sync.Mutex
	lanes    lru.Map[instanceKey, *lane] // the latest of each instance
	added    int                         // instances, ever
	reopened bool                        // an earlier Messenger of this instance may have had pushes
}

// orderedSenders is how many lanes are kept at least.
const orderedSenders = maxIncoming

// isCompleteLocked reports whether every instance that has pushed to this one has a lane.
func (o *pushOrder) isCompleteLocked() bool { return !o.reopened && o.added <= orderedSenders }

func (o *pushOrder) lane(key instanceKey) *lane {
	o.mu.Lock()
	defer o.mu.Unlock()
	l, _ := o.lanes.Get(key, orderedSenders)
	return l
}

// follow makes next the latest lane of its instance, and returns the one before, or nil.
// After false, that one is no older than next and stays the latest.
func (o *pushOrder) follow(next *lane) (previous *lane, complete, ok bool) {
	o.mu.Lock()
	defer o.mu.Unlock()
	previous, _ = o.lanes.Get(next.instanceKey, orderedSenders)
	if previous != nil && (previous.conn == next.conn || next.firstSeq < previous.firstSeq) {
		// The connection has a lane already, or the first push of an older connection has come late.
		return previous, false, false
	}
	complete = o.isCompleteLocked()
	if previous == nil {
		o.added++
	}
	o.lanes.Put(next.instanceKey, next, orderedSenders)
	return previous, complete, true
}

// confirmation answers a ping to series.Topic.
func (o *pushOrder) confirmation(env *codec.Envelope) []byte {
	id, _ := series.ParseNumber(env.Body)
	o.mu.Lock()
	defer o.mu.Unlock()
	l, _ := o.lanes.Get(instanceKey{env.From, env.ID.Instance()}, orderedSenders)
	switch {
	case l.isOf(id):
		return series.AppendNumber(nil, l.passed())
	case l != nil || o.isCompleteLocked(): // its first push is still on the way
		return series.AppendNumber(nil, 0)
	}
	return nil
}

// beginPush waits until the push env may be handled; conn.endPush must follow.
// False means that it is a repeat or comes too late, and has been accounted for.
func (o *pushOrder) beginPush(ctx context.Context, conn *inboundConn, env *codec.Envelope, in *sp.Inbound) bool {
	if !conn.lane.carries(env) {
		// This is the sender's first push on the connection.
		conn.lane = o.admitLane(ctx, newLane(env, in, conn.start))
	}
	switch {
	case conn.lane == nil:
		o.reportOvertaken(env, "superseded by pushes sent after the sender restarted")
	case !conn.lane.begin():
		// The lane is closed. The push counts here only if the next lane neither repeats it nor counts it as missing.
		if !conn.lane.covered.Load() {
			o.reportOvertaken(env, "superseded by pushes on a newer connection")
		}
	case conn.pushFrames() <= conn.lane.skip:
		// The sender has repeated a push that the last connection had brought.
		conn.endPush()
	default:
		return true
	}
	return false
}

// admitLane returns the lane for the connection of next, once the lanes before it have ended.
// It returns nil if the sender's next instance has pushed already.
func (o *pushOrder) admitLane(ctx context.Context, next *lane) *lane {
	m := o.m
	lineage := o.awaitLineage(ctx, next.instanceKey)
	if slices.Contains(lineage.Former, next.instance) && o.lane(instanceKey{next.name, lineage.Current}) != nil {
		return nil
	}
	previous, complete, ok := o.follow(next)
	switch {
	case !ok && previous.conn == next.conn:
		// The connection returns to a sender that it has had before.
		return previous
	case !ok:
		// A newer connection has begun first, so all pushes of this one are late.
		next.closeFor(previous)
		return next
	}

	if previous != nil {
		previous.handOver(ctx, next)
	}
	if lineage.Current == next.instance {
		// After a restart, the pushes that have arrived from earlier instances go first.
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

// awaitLineage returns the instances of a sender's name. A restarted sender can be quicker than the gossip about it,
// so an unknown instance waits a moment while the listed one is still connected.
func (o *pushOrder) awaitLineage(ctx context.Context, from instanceKey) underlay.Lineage {
	pauses := await.Backoff{Min: 10 * time.Millisecond, Max: overtakeWait / 10}
	for begun := time.Now(); ; {
		lineage := o.m.deps.lineages.Lineage(from.name, from.instance)
		listed := o.lane(instanceKey{from.name, lineage.Current})
		if !lineage.Unknown || listed == nil || listed.hasEnded() || time.Since(begun) >= overtakeWait || !pauses.Sleep(ctx) {
			return lineage
		}
	}
}

// reportOvertaken accounts for a push that came after later ones.
func (o *pushOrder) reportOvertaken(env *codec.Envelope, why string) {
	m := o.m
	m.counters.addArrival(env)
	m.counters.of(env).overtaken.Add(1)
	m.counters.losses.dropped(env.From, func(d *DroppedPushes) { d.Overtaken++ })
	m.quiet.Warn("push dropped: "+why, slog.String("peer", env.From), slog.String("topic", env.Topic), slog.String("id", env.ID.String()))
}

// lane is a connection that brings a sender's pushes, and its place in their series; see package series.
type lane struct {
	instanceKey
	conn     <-chan struct{} // identifies it; closed when it has ended and its pushes are handled
	firstSeq uint64          // the sequence number of its first push
	start    series.Start    // zero: it begins a series

	state   atomic.Uint64 // see laneBusy
	floor   atomic.Uint64 // how many pushes of the series came before it, or are missing; 0 until it is open
	covered atomic.Bool   // what it brings after its close is repeated by its successor, or counted as missing there

	// Only the goroutine that reads the connection uses these.
	skip  uint64 // how many of its first pushes are repeats that an earlier lane has brought
	ended uint64 // the pushes that state counts
}

// The parts of lane.state. They share one word, so that a push costs two atomic operations, and a lane is never
// closed between a check and its handler.
const (
	laneBusy   = 1       // it waits for its predecessors, or a push is being handled
	lanePush   = 2       // the unit of the count of its finished pushes
	laneClosed = 1 << 63 // it begins no further push
)

// overtakeWait is how long a new connection waits for a silent predecessor to end.
// That ends at once unless its path is cut.
const overtakeWait = time.Second

// newLane returns the lane of the connection that has brought env. It is busy until open.
func newLane(env *codec.Envelope, in *sp.Inbound, start series.Start) *lane {
	l := &lane{instanceKey: instanceKey{env.From, env.ID.Instance()}, conn: in.Done, firstSeq: env.ID.Seq(), start: start}
	l.state.Store(laneBusy)
	return l
}

// carries reports whether l, which may be nil, is of the sender of env.
func (l *lane) carries(env *codec.Envelope) bool {
	return l != nil && l.instance == env.ID.Instance() && l.name == env.From
}

func (l *lane) continuesSeries() bool { return l.start.ID != 0 }

// isOf reports whether l, which may be nil, belongs to the series id.
func (l *lane) isOf(id uint64) bool {
	return l != nil && (l.start.ID == id || !l.continuesSeries() && l.firstSeq > id)
}

// passed returns how many pushes of the series need not come again.
func (l *lane) passed() uint64 {
	count := l.state.Load() &^ laneClosed / lanePush
	if count == 0 {
		// Before open, start.First is only the sender's claim, and the lane before may still bring earlier pushes.
		return l.floor.Load()
	}
	return max(l.floor.Load(), l.start.First+count)
}

// open lets the pushes of l begin after those of previous, which is closed or nil. complete says that a nil means
// that there was none. It returns how many pushes between the two have not arrived.
func (l *lane) open(previous *lane, complete bool) (missing uint64) {
	var passed uint64
	switch {
	case !l.continuesSeries():
		// A new series has no earlier pushes to miss or repeat.
	case previous.isOf(l.start.ID):
		// The usual reconnect: the series goes on where the last connection got to.
		passed = previous.passed()
	case previous == nil && !complete: // any repeat may have been handled
		passed = l.start.First + l.start.Repeats
	}
	floor := max(passed, l.start.First)
	l.skip = min(floor-l.start.First, l.start.Repeats)
	l.floor.Store(floor)
	l.state.And(^uint64(laneBusy))
	return floor - passed
}

// begin starts the handling of pushes, unless l is closed. end must follow.
func (l *lane) begin() bool {
	state := l.state.Load()
	return state&laneClosed == 0 && l.state.CompareAndSwap(state, state|laneBusy)
}

// end finishes the handling. pushes is how many the connection has brought in all.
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

// isContinuedBy reports whether next goes on with the series of l.
func (l *lane) isContinuedBy(next *lane) bool {
	return next.instance == l.instance && next.continuesSeries() && l.isOf(next.start.ID)
}

// closeFor lets l begin no further push, because next follows it.
func (l *lane) closeFor(next *lane) {
	if l.isContinuedBy(next) {
		l.covered.Store(true)
	}
	l.state.Or(laneClosed)
}

// handOver closes l for next, and waits for its last handler. Unless next repeats the pushes that l may still
// bring, it first waits until the connection of l has ended or is silent.
func (l *lane) handOver(ctx context.Context, next *lane) {
	pauses := await.Backoff{Min: time.Millisecond, Max: overtakeWait / 4}
	last, since := l.state.Load(), time.Now()
	for ctx.Err() == nil {
		if state := l.state.Load(); state != last || state&laneBusy != 0 {
			// The old connection still delivers, so its time of silence begins anew.
			last, since = state, time.Now()
		}
		isRepeated := l.isContinuedBy(next) && next.start.First <= l.passed()
		if isRepeated || l.hasEnded() || time.Since(since) >= overtakeWait {
			l.closeFor(next)
		}
		if l.state.Load()&(laneClosed|laneBusy) == laneClosed || l.hasEnded() {
			// No push of l is at the handler, and none will begin.
			break
		}
		select {
		case <-l.conn:
		case <-ctx.Done():
		case <-time.After(pauses.Next()):
		}
	}
	l.closeFor(next)
}
