package sp

import (
	"context"
	"math"
	"slices"
	"sync"
	"time"

	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/sp/internal/queue"
	"github.com/parley-mesh/parley/sp/internal/stream"
	"github.com/parley-mesh/parley/sp/internal/wire"
)

// Balance is a load balancing strategy for a Requester or Pusher. Every strategy skips connections that have
// reached Config.InFlight or Config.QueueBytes.
type Balance int

const (
	// RoundRobin uses the connections in turn.
	RoundRobin Balance = iota
	// LeastInFlight uses the connection with the fewest outstanding requests or unwritten bytes. Ties are
	// resolved round-robin.
	LeastInFlight
	// Nearest uses the connection with the lowest round-trip time (PeerInfo.RTT). Connections within 25% or
	// 200 µs of the lowest are treated as equal and used round-robin.
	Nearest
)

// The tolerance of Nearest, and the lifetime of a measured round trip.
const (
	nearEnough = 200 * time.Microsecond
	rttAge     = time.Second
)

// rotation distributes the load of a Requester (requests) or Pusher (bytes) over its connections.
type rotation struct {
	s     *Socket
	by    Balance
	limit int // of the load of a connection

	mu       sync.Mutex
	members  []*member
	next     int                  // where the search for one begins
	waiters  queue.Queue[waiting] // in ticket order
	tickets  uint64               // handed out
	isClosed bool                 // callers are rejected
	held     int                  // ended connections that have not yet requeued their messages; callers wait
	holds    uint64               // such connections, ever
	requeued [][]byte             // see requeue
	total    int                  // a Requester's load, including that of removed members
	quiet    await.Notifier       // notified when held, requeued or a load becomes 0
	closing  await.Notifier
}

// member is one connection of a rotation.
type member struct {
	l    *link
	c    *client
	req  *RequestConn // of a Requester
	push *PushConn    // of a Pusher

	// Under the rotation's mu.
	load     int
	limit    int // of load; 0 while the peer declines requests
	rtt      time.Duration
	measured time.Time
}

// waiting is a caller in line.
type waiting struct {
	cost    int
	granted *member
}

// take puts cost on a connection with room. It waits in line until ctx ends or a non-zero deadline passes.
// The ticket, zero at first, keeps the position of a caller that comes back.
func (t *rotation) take(ctx context.Context, deadline time.Time, cost int, ticket *uint64) (*member, error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if *ticket == 0 {
		t.tickets++
		*ticket = t.tickets
	}
	if t.isClosed {
		return nil, ErrClosed
	}
	if len(t.waiters) == 0 && !t.isRequeuingLocked() {
		if m := t.pickLocked(cost); m != nil {
			return m, nil
		}
	}
	w := t.waiters.Join(*ticket, waiting{cost: cost})
	if t.waiters.Await(w, &t.mu, deadline, ctx.Done(), t.closing.Next()) {
		return w.Value.granted, nil
	}
	t.grantLocked()
	if t.isClosed {
		return nil, ErrClosed
	}
	return nil, await.Cause(ctx)
}

// pickLocked loads cost on the connection that is to have it; nil when none has room. The
// caller holds mu.
func (t *rotation) pickLocked(cost int) *member {
	near := time.Duration(math.MaxInt64)
	if t.by == Nearest && len(t.members) > 1 {
		near = t.nearLocked(cost)
	}
	var best *member
	at := 0
	for i := range t.members {
		k := (t.next + i) % len(t.members)
		m := t.members[k]
		if !t.hasCapacityLocked(m, cost) || m.distance() > near || best != nil && best.load <= m.load {
			continue
		}
		best, at = m, k
		if t.by != LeastInFlight {
			break
		}
	}
	if best == nil {
		return nil
	}
	t.next = at + 1
	best.load += cost
	t.total += cost
	return best
}

func (t *rotation) hasCapacityLocked(m *member, cost int) bool {
	return (m.load+cost <= m.limit || m.load == 0 && m.limit > 0) && !m.l.retired.Load()
}

// nearLocked is the round trip up to which a connection counts as one of the nearest that
// have room.
func (t *rotation) nearLocked(cost int) time.Duration {
	now := time.Now()
	nearest := time.Duration(math.MaxInt64)
	for _, m := range t.members {
		if now.Sub(m.measured) > rttAge {
			m.rtt, m.measured = m.l.pipe.rtt(), now
		}
		if t.hasCapacityLocked(m, cost) {
			nearest = min(nearest, m.distance())
		}
	}
	if nearest == math.MaxInt64 {
		return nearest
	}
	return nearest + max(nearest/4, nearEnough)
}

// distance is the round trip, and very long when it is not known.
func (m *member) distance() time.Duration {
	if m.rtt == 0 {
		return math.MaxInt64
	}
	return m.rtt
}

// grantLocked serves the requeued messages and then the line, while there is room. The caller holds mu.
func (t *rotation) grantLocked() {
	for t.held == 0 && len(t.requeued) > 0 {
		cost := wire.LengthSize + len(t.requeued[0])
		m := t.pickLocked(cost)
		if m == nil {
			return
		}
		if ok, err := m.l.out.Offer(stream.Background, nil, t.requeued[0]); err != nil {
			m.limit = 0 // its connection is ending
			continue
		} else if !ok { // until its next write
			m.load -= cost
			return
		}
		t.s.stats.resent.Add(1)
		t.requeued[0], t.requeued = nil, t.requeued[1:]
		t.quiet.Notify()
	}
	for len(t.waiters) > 0 && t.held == 0 && !t.isClosed {
		w := &t.waiters[0].Value
		if w.granted = t.pickLocked(w.cost); w.granted == nil {
			return
		}
		t.waiters.Grant()
	}
}

// unload takes load off a connection.
func (t *rotation) unload(m *member, cost int) {
	t.mu.Lock()
	m.load -= cost
	t.total -= cost
	t.grantLocked()
	if m.load == 0 || t.total == 0 {
		t.quiet.Notify()
	}
	t.mu.Unlock()
}

// await calls ok under mu, whenever quiet is notified, until it returns true. The error is ctx's.
func (t *rotation) await(ctx context.Context, ok func() bool) error {
	t.mu.Lock()
	defer t.mu.Unlock()
	if !t.quiet.Await(&t.mu, ctx.Done(), nil, ok) {
		return await.Cause(ctx)
	}
	return nil
}

// add takes a connection into the rotation.
func (t *rotation) add(m *member) {
	t.mu.Lock()
	defer t.mu.Unlock()
	m.limit = t.limit
	t.members = append(t.members, m)
	t.grantLocked()
}

// remove takes a connection out of the rotation, if it is in it.
func (t *rotation) remove(m *member) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if i := slices.Index(t.members, m); i >= 0 {
		if t.members = slices.Delete(t.members, i, i+1); t.next > i {
			t.next--
		}
	}
}

// hold makes callers wait until the matching requeue.
func (t *rotation) hold() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.held++
	t.holds++
}

// requeue takes the messages that an ended connection of a Pusher had not wholly written. They go
// over other connections first. Nothing new is accepted meanwhile, which bounds them.
func (t *rotation) requeue(unsent [][]byte) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.requeued = append(unsent, t.requeued...) // they may be the older ones
	t.held--
	t.quiet.Notify()
	t.grantLocked()
}

func (t *rotation) isRequeuingLocked() bool { return t.held > 0 || len(t.requeued) > 0 }

// close rejects the present and future callers.
func (t *rotation) close() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.isClosed = true
	t.closing.Notify()
}

// count is how many connections there are.
func (t *rotation) count() int {
	t.mu.Lock()
	defer t.mu.Unlock()
	return len(t.members)
}

// setLimit changes how much load a connection takes.
func (t *rotation) setLimit(m *member, limit int) {
	t.mu.Lock()
	defer t.mu.Unlock()
	m.limit = limit
	t.grantLocked()
}

// isLimited reports whether a peer takes less load than the rotation would give it.
func (t *rotation) isLimited() bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return slices.ContainsFunc(t.members, func(m *member) bool { return m.limit < t.limit })
}
