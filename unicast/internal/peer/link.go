package peer

import (
	"cmp"
	"context"
	"slices"
	"sync/atomic"
	"time"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/limit/slots"
	"github.com/parley-mesh/parley/internal/net/culprit"
	"github.com/parley-mesh/parley/sp"
	"github.com/parley-mesh/parley/unicast/internal/wait"
)

const (
	drainTimeout   = 5 * time.Second // how long a retired link waits for pushes that make no progress
	reconcileEvery = time.Second     // how often a retired link with users rechecks the Directory
	idleChecks     = 4               // number of idle checks per IdleTimeout
)

// A Link is one connection to one endpoint of a peer. Its users are the calls that use it or wait for it to open.
//
// A retired link accepts no new users. It closes when its last user is done, or immediately if it was retired with a
// cause.
type Link struct {
	Endpoint codec.Endpoint

	// These fields are constant once the link is open.
	path
	Spliced   bool            // a relay, home or proxy terminates the TCP connection, so ACKs do not come from the peer
	Conn      *sp.RequestConn // set for all kinds except Pushes
	out       *sp.PushConn    // set for Pushes
	greetings uint64          // number of messages on out that were not pushes
	numbering *numbering      // sequence state of the pushes
	trial     culprit.Trial   // set if the link took over carried pushes
	resend    *resendBuffer   // nil if written pushes are not kept for resending

	pool     *Pool
	peer     *peer
	kind     Kind
	numbers  *atomic.Uint64       // sequence number counter for calls to the peer
	slots    *[Classes]slots.Pool // shared by all links to this endpoint
	activity activity
	target   Target
	topics   topics

	ctx     context.Context // its cause is the reason why the link was aborted
	cancel  context.CancelCauseFunc
	opened  chan struct{}
	retired chan struct{}
	closed  chan struct{}

	open     atomic.Bool   // written under pool.mu
	users    wait.Gate     // calls that use or wait for the link; closed when the link is retired
	used     atomic.Uint64 // value of pool.epoch at the last use
	probing  atomic.Bool   // a goroutine started by Suspect is running
	watched  atomic.Bool   // a goroutine started by watchStuckLinks is running
	reported atomic.Bool   // the link's silence has been logged
	relaying atomic.Int64  // bytes of the unanswered calls on a spliced link

	stalledAt atomic.Pointer[time.Time] // start of the silence that IsStalled reports

	// pool.mu guards these.
	isRetired bool
	evicted   bool           // the link no longer counts toward MaxConnections
	toLeaf    bool           // the peer was a leaf at the last attempt
	dialErr   error          // the error of the last attempt
	hasFailed bool           // an attempt has failed on both the direct path and the relays
	failed    await.Notifier // notified on each such failure
	stall     stall          // retry state of the carried pushes that the link took over
	openedAt  time.Time
}

// Pool.mu is held.
func newLinkLocked(p *Pool, n *peer, kind Kind, ep codec.Endpoint) *Link {
	l := &Link{
		Endpoint: ep, pool: p, peer: n, kind: kind,
		opened: make(chan struct{}), retired: make(chan struct{}), closed: make(chan struct{}),
	}
	l.target = Target{Node: n.name, Topic: anyTopic, kind: kind, Link: l}
	if kind != Pushes {
		if n.slots == nil || n.slotsAt != ep {
			// Create slots for a new endpoint. Later links to that endpoint share them, so that calls on a retired link
			// still count toward the limit.
			n.slots, n.slotsAt = p.newSlots(), ep
		}
		l.numbers, l.slots = p.CallNumbers(n.name), n.slots
	}
	l.ctx, l.cancel = context.WithCancelCause(context.Background())
	return l
}

// connection is a *sp.RequestConn or a *sp.PushConn.
type connection interface {
	Done() <-chan struct{}
	Close() error
}

// renewalOf returns the time at which conn should be replaced, or the zero time.
func renewalOf(conn connection) time.Time {
	if out, ok := conn.(*sp.PushConn); ok {
		return friend.Of(out).Renew()
	}
	return friend.Of(conn.(*sp.RequestConn)).Renew()
}

func isDone(conn connection) bool {
	select {
	case <-conn.Done():
		return true
	default:
		return false
	}
}

func (l *Link) isOpen() bool { return l.open.Load() }

func (l *Link) IsRetired() bool { return l.users.IsClosed() }

func (l *Link) Err() error { return context.Cause(l.ctx) }

// run manages a link from the dial until it is closed. It waits for the given links to close before dialing.
func (l *Link) run(after []*Link) {
	conn, err := l.dial(after)
	l.Conn, _ = conn.(*sp.RequestConn)
	l.out, _ = conn.(*sp.PushConn)
	if l.out != nil {
		err = l.sendCarried()
	}
	if err == nil {
		l.admitUsers()
		err = l.serve(conn)
	} else {
		l.Retire(nil)
	}
	if l.out != nil {
		l.carryUnwritten(err)
	} else if conn != nil {
		conn.Close()
	}
	l.finish()
	if l.kind == Pushes {
		l.pool.redialForCarried(l.peer)
	}
}

func (l *Link) admitUsers() {
	p, n := l.pool, l.peer
	p.mu.Lock()
	defer p.mu.Unlock()
	if l.kind == Pushes && n.carried != nil {
		// sendCarried has queued all carried pushes.
		l.stall = n.carried.stall
		n.endCarriedLocked()
	}
	l.Spliced = l.Progress().Spliced
	l.used.Store(p.epoch.Add(1))
	l.openedAt = time.Now()
	n.wasRelayed = l.Via != ""
	l.open.Store(true)
	close(l.opened)
	p.startMonitorLocked(n)
	if l.Route.Via != "" {
		p.tasks.Start(l.awaitDirectPath)
	}
	if l.Via == "" {
		n.silent = time.Time{}
		return
	}
	if l.kind == Pushes {
		p.tasks.Start(l.watchRelay)
	}
	// Liveness checks now go through the relay and would miss the failure of a direct push link, so replace that
	// link.
	if pushes := n.current[Pushes]; pushes != nil && pushes.isOpen() && pushes.Via == "" {
		p.tasks.Start(func() { pushes.replace(p.Heartbeat) })
	}
}

// serve blocks until the connection should be closed, and returns the reason.
func (l *Link) serve(conn connection) error {
	p := l.pool
	idle := time.NewTicker(max(p.IdleTimeout/idleChecks, 1))
	defer idle.Stop()
	var renew <-chan time.Time
	if at := renewalOf(conn); !at.IsZero() {
		renew = time.After(time.Until(at))
	}
	for checks, epoch := 0, uint64(0); !l.users.IsClosed(); {
		select {
		case <-conn.Done():
			l.Retire(sp.ErrConnectionLost)
		case <-l.retired:
			// The loop exits, and drain waits for the users.
		case <-renew:
			// A certificate is about to expire, so make the next user dial a new connection.
			l.Retire(nil)
		case <-idle.C:
			checks++
			if l.used.Load() >= epoch || !l.idle() || l.isKeptForStreams() {
				checks = 0
			}
			epoch = p.epoch.Add(1)
			if checks >= idleChecks {
				l.retireIfIdle()
			}
		}
	}
	if broke := l.drain(conn); broke {
		p.Counters.Lost.Add(1)
		return sp.ErrConnectionLost
	}
	return cmp.Or(l.Err(), errMoved)
}

// drain waits for the users of a retired link. It then waits until the peer has handled the link's pushes, so that
// pushes on the next link cannot overtake them. It reports whether the connection broke.
func (l *Link) drain(conn connection) (broke bool) {
	for waiting := true; waiting; {
		waiting = false
		select {
		case <-l.users.Empty():
		case <-conn.Done():
		case <-l.ctx.Done():
		case <-time.After(reconcileEvery): // poll, because Providers does not report the failure of a node that has withdrawn its endpoint
			l.reconcile()
			waiting = true
		}
	}
	if isDone(conn) || l.out == nil || l.ctx.Err() != nil {
		return isDone(conn)
	}
	ctx, cancel := context.WithCancel(l.ctx)
	defer cancel()
	moving, stop := l.whileTransferring(ctx, drainTimeout)
	defer stop()
	defer context.AfterFunc(moving, func() {
		// During Shutdown, the shutdown context limits the wait instead.
		if !l.pool.draining.Load() {
			cancel()
		}
	})()
	return l.out.Shutdown(ctx) != nil && ctx.Err() == nil
}

// finish removes l from the pool. Its connection is closed or was never established.
func (l *Link) finish() {
	p, n := l.pool, l.peer
	p.uncache(l)
	p.mu.Lock()
	defer p.mu.Unlock()
	l.open.Store(false)
	l.cancel(nil)
	n.links = slices.DeleteFunc(n.links, func(other *Link) bool { return other == l })
	if n.stopMonitor != nil && !slices.ContainsFunc(n.links, (*Link).isOpen) {
		n.stopMonitor()
		n.stopMonitor = nil
	}
	if l.out != nil {
		p.closed.addPushed(l)
	}
	// An evicted link has already been deducted from the connection count.
	if !l.evicted {
		p.used--
	}
	close(l.closed)
}

// Retire stops l from accepting new users. If cause is not nil, it also aborts the current ones.
func (l *Link) Retire(cause error) {
	l.pool.mu.Lock()
	defer l.pool.mu.Unlock()
	l.retireLocked(cause)
}

func (l *Link) retireLocked(cause error) {
	// A link that is still dialing has no calls to finish, so cancel it even without a cause.
	if cause != nil || !l.isOpen() {
		l.cancel(cmp.Or(cause, errMoved))
	}
	if !l.isRetired {
		l.isRetired, l.peer.current[l.kind] = true, nil
		if l.isOpen() && l.Conn != nil && isDone(l.Conn) && !friend.Of(l.Conn).Admitted() {
			// The peer may have rejected the connection after a call was sent early.
			l.peer.cautious = true
		}
		l.users.Close()
		close(l.retired)
	}
}

// replace retires l because its path may have failed. It aborts l once no data has been transferred for the grace
// period, and unanswered calls are then retried on the next link.
func (l *Link) replace(grace time.Duration) {
	l.Retire(nil)
	moving, stop := l.whileTransferring(l.ctx, grace)
	defer stop()
	<-moving.Done()
	if l.ctx.Err() == nil {
		l.Retire(sp.ErrConnectionLost)
	}
}

// isKeptForStreams reports whether l must stay open while idle. A stream to a leaf will need it again, and could not
// redial while the leaf's homes are unavailable.
func (l *Link) isKeptForStreams() bool {
	p, node := l.pool, l.peer.name
	return l.kind == Calls && l.Route.Via == "" && p.Directory.IsLeaf(node) && p.HasStreams(node)
}

func (l *Link) retireIfIdle() {
	l.pool.mu.Lock()
	defer l.pool.mu.Unlock()
	if !l.isRetired && l.idle() && l.users.CloseIfEmpty() {
		l.pool.Counters.IdleClosed.Add(1)
		l.retireLocked(nil)
	}
}

func (l *Link) idle() bool {
	if !l.isOpen() || l.users.Count() > 0 {
		return false
	}
	if l.out == nil {
		return true
	}
	messages, _ := l.out.Queued()
	unconfirmed, _ := l.resend.state()
	return messages == 0 && !unconfirmed
}
