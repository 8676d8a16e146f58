package sp

import (
	"context"
	"math"
	"slices"
	"sync"
	"time"

	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/net/culprit"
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

// nearEnough is the tolerance of Nearest, and rttAge is how long a measured round-trip time is cached.
const (
	nearEnough = 200 * time.Microsecond
	rttAge     = time.Second
)

// A rotation load-balances across the connections of a Requester or Pusher. Load is measured in requests for a
// Requester, and in bytes for a Pusher.
type rotation struct {
	s     *Socket
	by    Balance
	limit int // default load limit of each connection

	mu       sync.Mutex
	members  []*member
	next     int                  // index at which the next search starts
	waiters  queue.Queue[waiting] // waiting callers, in ticket order
	tickets  uint64               // number of tickets issued; a ticket is a caller's position in waiters
	isClosed bool
	held     int // number of closed connections that have yet to requeue their messages; callers wait until it is 0
	holds    uint64
	requeued [][]byte       // unwritten messages from closed connections; sent before new ones
	total    int            // a Requester's total load, including that of removed connections
	quiet    await.Notifier // notified when a load becomes 0, or requeuing makes progress
	closing  await.Notifier
}

type member struct {
	l     *link
	c     *client
	req   *RequestConn  // set for a Requester
	push  *PushConn     // set for a Pusher
	trial culprit.Trial // set for a Pusher

	// rotation.mu guards these fields.
	load     int
	limit    int // the load limit; 0 while the peer is declining requests
	rtt      time.Duration
	measured time.Time
}

type waiting struct {
	cost    int
	granted *member
}

// take picks a connection with capacity, and adds cost to its load. If there is none, it waits until ctx is done or a
// nonzero deadline passes. *ticket must be zero at first; take sets it, so that a retry keeps its place in the queue.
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

// pickLocked selects a connection by the balancing strategy and adds cost to its load. It returns nil if none has
// capacity. The caller holds mu.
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

// nearLocked returns the highest round-trip time that the Nearest strategy accepts, given the connections that have
// capacity.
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

func (m *member) distance() time.Duration {
	if m.rtt == 0 {
		return math.MaxInt64
	}
	return m.rtt
}

// grantLocked assigns connections to the requeued messages and then to the waiting callers, as far as capacity
// allows. The caller holds mu.
func (t *rotation) grantLocked() {
	for t.held == 0 && len(t.requeued) > 0 {
		cost := wire.LengthSize + len(t.requeued[0])
		m := t.pickLocked(cost)
		if m == nil {
			return
		}
		if ok, err := m.l.out.Offer(stream.Background, nil, t.requeued[0]); err != nil {
			m.limit = 0 // its connection is closing
			continue
		} else if !ok { // the writer is full, so retry after its next write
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

// await waits until ok returns true, and fails only if ctx is done. It calls ok with mu held, initially and whenever
// quiet is notified.
func (t *rotation) await(ctx context.Context, ok func() bool) error {
	t.mu.Lock()
	defer t.mu.Unlock()
	if !t.quiet.Await(&t.mu, ctx.Done(), nil, ok) {
		return await.Cause(ctx)
	}
	return nil
}

func (t *rotation) add(m *member) {
	t.mu.Lock()
	defer t.mu.Unlock()
	m.limit = t.limit
	t.members = append(t.members, m)
	t.grantLocked()
}

func (t *rotation) remove(m *member) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if i := slices.Index(t.members, m); i >= 0 {
		if t.members = slices.Delete(t.members, i, i+1); t.next > i {
			t.next--
		}
	}
}

// hold blocks senders until the matching call to requeue.
func (t *rotation) hold() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.held++
	t.holds++
}

// requeue accepts the messages that a closed Pusher connection had not completely written. They are sent on other
// connections before any new message is accepted, so their number stays bounded.
func (t *rotation) requeue(unsent [][]byte) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.requeued = append(unsent, t.requeued...) // prepend, because these may be older
	t.held--
	t.quiet.Notify()
	t.grantLocked()
}

func (t *rotation) isRequeuingLocked() bool { return t.held > 0 || len(t.requeued) > 0 }

func (t *rotation) close() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.isClosed = true
	t.closing.Notify()
}

func (t *rotation) count() int {
	t.mu.Lock()
	defer t.mu.Unlock()
	return len(t.members)
}

func (t *rotation) setLimit(m *member, limit int) {
	t.mu.Lock()
	defer t.mu.Unlock()
	m.limit = limit
	t.grantLocked()
}

func (t *rotation) isLimited() bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return slices.ContainsFunc(t.members, func(m *member) bool { return m.limit < t.limit })
}
