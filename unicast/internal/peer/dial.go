package peer

import (
	"cmp"
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/net/sockerr"
	"github.com/parley-mesh/parley/internal/net/underlay"
	"github.com/parley-mesh/parley/internal/wiring"
	"github.com/parley-mesh/parley/sp"
)

// DialTimeout is the dial timeout for a low-latency peer. Once a round-trip time has been measured, a high-latency
// peer gets dialTrips round trips instead.
const (
	DialTimeout = 2 * time.Second
	dialTrips   = 4
)

// dialed is the result of a connection attempt. The path is set even if the handshake failed.
type dialed struct {
	conn connection
	path
	err error
}

// attempts holds the state shared by the dial attempts of one link. Link.dial cancels their goroutines and waits for
// them.
type attempts struct {
	link *Link
	ctx  context.Context
	wg   sync.WaitGroup
	won  chan dialed
	next chan struct{} // signaled when the latest attempt fails or becomes overdue; buffered

	lingering  atomic.Pointer[attempt] // the overdue attempt that is still running
	hasRetried atomic.Bool             // callers have already waited for one extra attempt after a failure
}

func (all *attempts) start() {
	l := all.link
	limit := l.pool.TimeFor(l.peer.name, dialTrips, DialTimeout)
	a := &attempt{attempts: all, limit: limit, timer: time.NewTimer(limit), changed: make(chan struct{}, 1)}
	all.wg.Go(func() {
		a.run()
		all.lingering.CompareAndSwap(a, nil)
	})
}

func (all *attempts) win(d dialed) {
	select {
	case all.won <- d:
	case <-all.ctx.Done():
		d.conn.Close()
	}
}

// dial connects to the peer, retrying until it succeeds or l is retired. It first waits for the given links to close.
func (l *Link) dial(after []*Link) (connection, error) {
	for _, earlier := range after {
		select {
		case <-earlier.closed:
		case <-l.ctx.Done():
			return nil, l.Err()
		}
	}
	if stalls := l.stalls(); stalls > 0 {
		// The previous links connected but wrote no pushes, so back off to avoid a busy loop.
		await.Sleep(l.ctx, redialBackoff.After(stalls-1))
	}
	ctx, cancel := context.WithCancel(l.ctx)
	all := &attempts{link: l, ctx: ctx, won: make(chan dialed), next: make(chan struct{}, 1)}
	defer all.wg.Wait()
	defer cancel()

	var nextDial <-chan time.Time
	// A shutdown or another link's success can shorten a long backoff, so recheck the schedule at least every
	// redialMax.
	scheduleNext := func() { nextDial = time.After(min(time.Until(l.schedule().next), redialMax)) }
	switch s := l.schedule(); {
	case !s.isOverloaded:
		l.resetSchedule()
		all.start()
	case time.Now().Before(s.next):
		// If the backoff is longer than a dial may take, fail the callers that wait for only one dial.
		l.noteFailure(cmp.Or(s.err, errNoConnection), time.Until(s.next) > DialTimeout)
		scheduleNext()
	default:
		all.start()
	}
	for {
		select {
		case d := <-all.won:
			l.resetSchedule()
			l.path = d.path
			return d.conn, nil
		case <-all.next:
			scheduleNext()
		case <-nextDial:
			l.reconcile() // the node may have moved
			if time.Now().Before(l.schedule().next) {
				scheduleNext()
			} else if l.ctx.Err() == nil {
				all.start()
			}
		case <-l.ctx.Done():
			return nil, l.Err()
		}
	}
}

func (l *Link) stalls() int {
	l.pool.mu.RLock()
	defer l.pool.mu.RUnlock()
	if c := l.peer.carried; l.kind == Pushes && c != nil {
		return c.tries
	}
	return 0
}

// noteFailure records a failed attempt. final means that no other path is left to wait for, and wakes the waiting
// callers.
func (l *Link) noteFailure(err error, final bool) {
	p, n := l.pool, l.peer
	p.mu.Lock()
	defer p.mu.Unlock()
	if l.isRetired {
		// The link's users are already looking for another link.
		return
	}
	if final || !l.hasFailed { // do not overwrite a final error, which has more detail, with a provisional one
		l.dialErr, l.scheduleLocked().err = err, err
	}
	if final {
		l.hasFailed = true
		l.failed.Notify()
	}
	if c := n.carried; c != nil && l.kind == Pushes {
		c.url, c.err = l.Endpoint.URL, err
		if time.Since(c.since) > p.IdleTimeout {
			p.loseCarriedLocked(n, err)
		}
	}
	l.abandonIfUnwantedLocked()
}

// abandonIfUnwantedLocked cancels a dial that nothing is waiting for. pool.mu is held.
//
// A dial to a high-latency peer, to a leaf or through a relay can take longer than any single call waits. If it were
// canceled, each new call would start over. Such a dial therefore continues until the direct path and the relays have
// failed once, provided that there are spare connections.
func (l *Link) abandonIfUnwantedLocked() {
	wanted := l.users.Count() > 0 || l.kind == Pushes && l.peer.carried != nil
	far, triesRelays := dialTrips*l.peer.lastTrip > DialTimeout, l.dialErr != nil
	mayFinish := (far || l.toLeaf || triesRelays) && !l.hasFailed && l.pool.hasSpareConnectionLocked()
	if !l.isOpen() && !wanted && !mayFinish {
		l.retireLocked(context.Canceled)
	}
}

// awaitOpen waits for l to connect. It returns errMoved if l was retired, in which case the caller should look for
// another link.
func (l *Link) awaitOpen(ctx context.Context, policy WaitPolicy, failed <-chan struct{}) error {
	for {
		woken := false
		select {
		case <-l.opened:
			return nil
		case <-failed:
			woken = true
		case <-l.retired:
			// The link was retired during the dial.
		case <-ctx.Done():
		}
		l.pool.mu.Lock()
		last, isRefused := l.dialErr, l.isRefusedLocked()
		failed = l.failed.Next()
		l.pool.mu.Unlock()
		switch {
		// Even with UntilOpen, give up if authentication failed or the peer is at its connection limit.
		case woken && (policy == NextDial || policy == FirstDial || errors.Is(last, sp.ErrIdentity) || errors.Is(last, ErrBusy)):
			return last
		case woken && policy == UntilRefused && isRefused:
			return last
		case ctx.Err() != nil && last != nil:
			return &wiring.InterruptedError{State: last, Cause: await.Cause(ctx), IsStale: true}
		case ctx.Err() != nil:
			return wiring.Interrupted(errors.New("connecting"), await.Cause(ctx))
		case !woken:
			return errMoved
		}
	}
}

// isRefusedLocked reports whether the last dial shows that the peer's process is gone. A firewall can refuse connections
// too, so for a peer that needed a relay, a relay must also report that it has no route. pool.mu is held.
func (l *Link) isRefusedLocked() bool {
	return sockerr.Refused(l.dialErr) && (!l.peer.wasRelayed || errors.Is(l.dialErr, underlay.ErrNoRoute))
}

// DialError returns the error from dialing the main connection to node, if both the direct path and the relays have
// failed. Otherwise, it returns nil.
func (p *Pool) DialError(node string) error {
	p.mu.RLock()
	defer p.mu.RUnlock()
	if n := p.peers[node]; n != nil {
		if l := n.current[Calls]; l != nil && !l.isOpen() && l.hasFailed {
			return l.dialErr
		}
	}
	return nil
}
