package unicast

import (
	"context"
	"log/slog"
	"slices"
	"sync"
	"time"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/lru"
	"github.com/parley-mesh/parley/internal/underlay"
	"github.com/parley-mesh/parley/sp"
	"github.com/parley-mesh/parley/unicast/internal/series"
)

// order keeps a sender's pushes in order across its connections and its restarts. An instance has one connection at a
// time, but an abandoned one may still bring pushes when the next has begun. Pushes that have arrived are handled
// first. Later ones are dropped and counted: there may be gaps, but nothing goes backwards.
type order struct {
	m *Messenger

	mu       sync.Mutex
	lanes    lru.Map[instanceKey, *lane] // the latest of each instance
	added    int                         // instances, ever
	reopened bool                        // an earlier Messenger of this instance may have had pushes
}

// orderedSenders is how many lanes are kept at least.
const orderedSenders = 2048

// isCompleteLocked reports whether every instance that has pushed to this one has a lane.
func (o *order) isCompleteLocked() bool { return !o.reopened && o.added <= orderedSenders }

func (o *order) lane(key instanceKey) *lane {
	o.mu.Lock()
	defer o.mu.Unlock()
	l, _ := o.lanes.Get(key, orderedSenders)
	return l
}

// follow makes next the latest lane of its instance, and returns the one before, or nil.
// After false, that one is no older than next and stays the latest.
func (o *order) follow(next *lane) (previous *lane, complete, ok bool) {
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
func (o *order) confirmation(env *codec.Envelope) []byte {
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

// beginTurn waits until the push env may be handled; conn.endPush must follow.
// False means that it is a repeat or comes too late, and has been accounted for.
func (o *order) beginTurn(ctx context.Context, conn *inboundConn, env *codec.Envelope, in *sp.Inbound) bool {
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
func (o *order) admitLane(ctx context.Context, next *lane) *lane {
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
func (o *order) awaitLineage(ctx context.Context, from instanceKey) underlay.Lineage {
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
func (o *order) reportOvertaken(env *codec.Envelope, why string) {
	m := o.m
	m.counters.addArrival(env)
	m.counters.of(env).overtaken.Add(1)
	m.counters.losses.dropped(env.From, func(d *DroppedPushes) { d.Overtaken++ })
	m.quiet.Warn("push dropped: "+why, slog.String("peer", env.From), slog.String("topic", env.Topic), slog.String("id", env.ID.String()))
}
