package unicast

import (
	"context"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/sp"
	"github.com/parley-mesh/parley/unicast/internal/recent"
)

// order keeps a sender's pushes in order across its connections. A sender has one at a time, but an
// abandoned one may still bring pushes when the next has begun. Pushes that have arrived are handled
// first. Later ones are dropped and counted: there may be gaps, but nothing goes backwards.
type order struct {
	mu    sync.Mutex
	lanes recent.Map[instanceKey, *lane]
}

// lane is the connection that brings a sender's pushes.
type lane struct {
	instanceKey
	conn     <-chan struct{} // identifies it; closed when it has ended and its pushes are handled
	first    uint64          // the number of its first push
	turn     atomic.Uint64   // odd while a push is being handled
	replaced atomic.Bool     // by a newer connection
}

// orderedSenders is how many lanes are kept at least.
const orderedSenders = 2048

// overtakeWait is how long a new connection waits for a silent predecessor to end.
// That ends at once unless its path is cut.
const overtakeWait = time.Second

// begin waits until the push env may be handled; s.lane.end must follow. False means that it was overtaken.
func (o *order) begin(ctx context.Context, s *session, env *codec.Envelope, in *sp.Inbound) bool {
	if key := (instanceKey{env.From, env.ID.Instance()}); s.lane == nil || s.lane.instanceKey != key {
		s.lane = o.admit(ctx, &lane{instanceKey: key, conn: in.Done, first: env.ID.Seq()})
	}
	if s.lane == nil || s.lane.replaced.Load() {
		return false
	}
	s.lane.turn.Add(1)
	return true
}

func (l *lane) end() { l.turn.Add(1) }

// admit makes next the lane of its sender once the present one has ended. It returns nil if that one is newer.
func (o *order) admit(ctx context.Context, next *lane) *lane {
	o.mu.Lock()
	defer o.mu.Unlock()
	for ended := (*lane)(nil); ; {
		switch l, _ := o.lanes.Get(next.instanceKey, orderedSenders); {
		case l == nil || l == ended:
			if l != nil {
				l.replaced.Store(true)
			}
			o.lanes.Put(next.instanceKey, next, orderedSenders)
			return next
		case l.conn == next.conn:
			return l
		case next.first < l.first:
			return nil
		default:
			o.mu.Unlock()
			l.awaitEnd(ctx)
			o.mu.Lock()
			ended = l
		}
	}
}

// awaitEnd waits until the pushes of l are handled, and its connection has ended or is silent.
func (l *lane) awaitEnd(ctx context.Context) {
	tick := time.NewTicker(overtakeWait)
	defer tick.Stop()
	for last := l.turn.Load(); ; {
		select {
		case <-l.conn:
			return
		case <-ctx.Done():
			return
		case <-tick.C:
		}
		now := l.turn.Load()
		if now == last && now%2 == 0 {
			return
		}
		last = now
	}
}

// overtaken accounts for a push that came after later ones.
func (m *Messenger) overtaken(env *codec.Envelope) {
	m.countArrival(env)
	m.counters.of(env).overtaken.Add(1)
	m.counters.losses.dropped(env.From, func(d *DroppedPushes) { d.Overtaken++ })
	m.quiet.Warn("push dropped: overtaken by pushes on a newer connection",
		slog.String("peer", env.From), slog.String("topic", env.Topic), slog.String("id", env.ID.String()))
}
