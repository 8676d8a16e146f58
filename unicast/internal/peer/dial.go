package peer

import (
	"cmp"
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/wiring"
	"github.com/parley-mesh/parley/sp"
)

// DialTimeout holds for a near peer. A far one gets dialTrips round trips, once one has been measured.
const (
	DialTimeout = 2 * time.Second
	dialTrips   = 4
)

// dialed is the result of an attempt to connect. The path is also known after a failed handshake.
type dialed struct {
	conn connection
	path
	err error
}

// attempts are those of one link. Link.dial ends their goroutines, and waits for them.
type attempts struct {
	link *Link
	ctx  context.Context
	wg   sync.WaitGroup
	won  chan dialed
	next chan struct{} // buffered: the latest attempt has failed or is overdue

	lingering  atomic.Pointer[attempt] // the overdue one that goes on
	hasRetried atomic.Bool             // see attempt.reportFailure
}

// start begins a further attempt.
func (all *attempts) start() {
	l := all.link
	limit := l.pool.TimeFor(l.peer.name, dialTrips, DialTimeout)
	a := &attempt{attempts: all, limit: limit, timer: time.NewTimer(limit), changed: make(chan struct{}, 1)}
	all.wg.Go(func() {
		a.run()
		all.lingering.CompareAndSwap(a, nil)
	})
}

// win gives a connection to the link, or closes one that comes too late.
func (all *attempts) win(d dialed) {
	select {
	case all.won <- d:
	case <-all.ctx.Done():
		d.conn.Close()
	}
}

// dial connects, until l is retired.
func (l *Link) dial(after []*Link) (connection, error) {
	for _, earlier := range after {
		select {
		case <-earlier.closed:
		case <-l.ctx.Done():
			return nil, l.Err()
		}
	}
	if stalls := l.stalls(); stalls > 0 {
		// The last links connected and then got no push through. Without a pause they would spin.
		await.Sleep(l.ctx, redialPauses.After(stalls-1))
	}
	ctx, cancel := context.WithCancel(l.ctx)
	all := &attempts{link: l, ctx: ctx, won: make(chan dialed), next: make(chan struct{}, 1)}
	defer all.wg.Wait()
	defer cancel()

	var nextDial <-chan time.Time
	// A shutdown or another link's success ends a long pause early, so the schedule is read again after redialMax.
	scheduleNext := func() { nextDial = time.After(min(time.Until(l.schedule().next), redialMax)) }
	switch s := l.schedule(); {
	case !s.isOverloaded:
		// A new caller does not wait for the short pauses of an earlier link.
		l.resetSchedule()
		all.start()
	case time.Now().Before(s.next):
		// Callers that do not wait through failed dials give up if the pause is longer than a dial may take.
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

// stalls returns how many links in a row wrote none of the carried pushes.
func (l *Link) stalls() int {
	l.pool.mu.RLock()
	defer l.pool.mu.RUnlock()
	if c := l.peer.carried; l.kind == Pushes && c != nil {
		return c.tries
	}
	return 0
}

// noteFailure records a failed attempt. A final one, with no other path left to wait for, wakes the users.
func (l *Link) noteFailure(err error, final bool) {
	p, n := l.pool, l.peer
	p.mu.Lock()
	defer p.mu.Unlock()
	if l.isRetired {
		// Its users are looking for another link already.
		return
	}
	if final || !l.hasFailed { // a final error also has what the third nodes said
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

// abandonIfUnwantedLocked ends a dial for which nothing waits. pool.mu is held.
//
// A dial to a far peer, to a leaf or through a relay can take longer than any call waits, and each further call would
// begin anew. So while connections are spare, such a dial goes on until the direct path and the relays have failed once.
func (l *Link) abandonIfUnwantedLocked() {
	wanted := l.users.Count() > 0 || l.kind == Pushes && l.peer.carried != nil
	far, triesRelays := dialTrips*l.peer.lastTrip > DialTimeout, l.dialErr != nil
	mayFinish := (far || l.toLeaf || triesRelays) && !l.hasFailed && l.pool.hasSpareConnectionLocked()
	if !l.isOpen() && !wanted && !mayFinish {
		l.retireLocked(context.Canceled)
	}
}

// awaitOpen waits for the dial. errMoved means that l was retired, and the caller looks again.
func (l *Link) awaitOpen(ctx context.Context, policy WaitPolicy, failed <-chan struct{}) error {
	for {
		woken := false
		select {
		case <-l.opened:
			return nil
		case <-failed:
			woken = true
		case <-l.retired:
			// The link was given up during the dial.
		case <-ctx.Done():
		}
		l.pool.mu.Lock()
		last := l.dialErr
		failed = l.failed.Next()
		l.pool.mu.Unlock()
		switch {
		// Even a caller that waits through failed dials ends at a failed authentication, or at a full node.
		case woken && (policy != UntilOpen || errors.Is(last, sp.ErrIdentity) || errors.Is(last, ErrBusy)):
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

// DialError returns why the link for calls to node is not open, if its dial and the relays have failed.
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
