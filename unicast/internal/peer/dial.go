package peer

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/sp"
)

// Pauses count from the start of a dial. The kernel repeats its SYN after a second, so a peer
// that becomes reachable is found within about two seconds.
//
// DialTimeout holds for a near peer. A far one gets dialTrips round trips, once one has been measured.
const (
	DialTimeout = 2 * time.Second
	dialTrips   = 4
	redialMin   = 100 * time.Millisecond // doubles
	redialMax   = 2 * time.Second
)

// redial spaces the dials of one link. Each user has a copy.
var redial = await.Backoff{Min: redialMin, Max: redialMax}

// dialed is the result of an attempt to connect.
type dialed struct {
	conn connection
	via  string
	trip time.Duration // the round trip through that relay
	err  error
}

// race runs attempts to connect side by side.
type race struct {
	ctx    context.Context
	cancel context.CancelFunc
	wg     sync.WaitGroup

	lingering atomic.Bool // see startDirect
}

func newRace(ctx context.Context) *race {
	r := new(race)
	r.ctx, r.cancel = context.WithCancel(ctx)
	return r
}

// start runs attempt and reports its result.
func (r *race) start(results chan<- dialed, attempt func(context.Context) dialed) {
	r.wg.Go(func() { r.report(results, attempt(r.ctx)) })
}

// report sends d to results, which must be unbuffered. It closes a connection that comes too late.
func (r *race) report(results chan<- dialed, d dialed) {
	select {
	case results <- d:
	case <-r.ctx.Done():
		if d.err == nil {
			d.conn.Close()
		}
	}
}

// end cancels the remaining attempts and closes their connections.
func (r *race) end() {
	r.cancel()
	r.wg.Wait()
}

// dial connects, until l is retired. Once the direct path has failed, relays are tried beside it.
func (l *Link) dial(after []*Link) (connection, error) {
	p := l.pool
	for _, earlier := range after {
		select {
		case <-earlier.closed:
		case <-l.ctx.Done():
			return nil, l.Err()
		}
	}
	var nextDial, tryRelays <-chan time.Time
	stalls, troubled := l.history()
	if stalls > 0 {
		await.Sleep(l.ctx, redial.After(stalls-1))
	}
	if troubled && p.Relay {
		tryRelays = time.After(redialMin) // a direct path that works again should win
	}
	r := newRace(l.ctx)
	defer r.end()
	direct, spliced := make(chan dialed), make(chan dialed)
	l.startDirect(r, direct)
	var (
		directErr, relayErr error
		begun               = time.Now() // the latest direct attempt
		pauses              = redial
		splicing            bool      // a round of relays runs
		relayed             time.Time // when the last one ended
	)
	for {
		select {
		case <-nextDial:
			l.reconcile() // the node may have moved
			if l.ctx.Err() == nil {
				begun = time.Now()
				l.startDirect(r, direct)
			}
		case <-tryRelays:
			splicing = true
			r.start(spliced, l.dialRelays)
		case d := <-direct:
			if d.err == nil {
				return d.conn, nil
			}
			directErr, tryRelays = d.err, nil
			nextDial = time.After(pauses.Next() - time.Since(begun))
			if p.Relay && MayRelay(d.err) && !splicing && time.Since(relayed) >= RelayPause {
				splicing = true
				r.start(spliced, l.dialRelays)
			}
			l.noteFailure(directErr, relayErr, !splicing || !MayRelay(d.err))
		case d := <-spliced:
			if d.err == nil {
				l.Via, l.relayTrip = d.via, d.trip
				return d.conn, nil
			}
			splicing = false
			if d.err != errNoRelay {
				relayErr, relayed = d.err, time.Now()
			}
			if directErr != nil {
				l.noteFailure(directErr, relayErr, true)
			}
		case <-l.ctx.Done():
			return nil, l.Err()
		}
	}
}

// startDirect starts a direct attempt, which sends one failure at most to results.
//
// An attempt that is overdue counts as failed, so that relays and a fresh SYN get their turn. But the peer may
// only be farther away than was known. So one such attempt at a time goes on, and still wins if it connects.
func (l *Link) startDirect(r *race, results chan<- dialed) {
	r.wg.Go(func() {
		ctx, cancel := context.WithCancel(r.ctx)
		defer cancel()
		overdue, done := make(chan struct{}), make(chan dialed, 1)
		r.wg.Go(func() { done <- l.dialDirect(ctx, true, func() { close(overdue) }) })
		select {
		case d := <-done:
			r.report(results, d)
			return
		case <-overdue:
		}
		r.report(results, dialed{err: errNoConnection})
		if r.lingering.CompareAndSwap(false, true) {
			defer r.lingering.Store(false)
		} else {
			cancel()
		}
		if d := <-done; d.err == nil {
			r.report(results, d)
		}
	})
}

// history returns how many links in a row wrote none of the carried pushes, and whether the
// direct path to the peer is known to be in trouble.
func (l *Link) history() (stalls int, troubled bool) {
	l.pool.mu.RLock()
	defer l.pool.mu.RUnlock()
	n := l.peer
	if l.kind == Pushes && n.carried != nil {
		stalls = n.carried.tries
	}
	isRelayed := func(other *Link) bool { return other != nil && other.isOpen() && other.Via != "" }
	return stalls, !n.silent.IsZero() || slices.ContainsFunc(n.current[:], isRelayed)
}

// dialDirect is one attempt without a relay. forUse says that calls will follow. See handshake for overdue.
func (l *Link) dialDirect(ctx context.Context, forUse bool, overdue func()) dialed {
	p, n := l.pool, l.peer
	p.Counters.Dials.Add(1)
	p.mu.RLock()
	early := forUse && !n.cautious
	p.mu.RUnlock()
	var counted atomic.Bool
	fail := func() {
		if !counted.Swap(true) {
			p.Counters.DialFailures.Add(1)
		}
	}
	h := handshake{kind: l.kind, node: n.name, ep: l.Endpoint, early: early}
	if overdue != nil {
		h.overdue = func() {
			fail()
			overdue()
		}
	}
	conn, err := p.handshake(ctx, h)
	if err != nil {
		fail()
	} else if !early {
		p.mu.Lock()
		n.cautious = false
		p.mu.Unlock()
	}
	return dialed{conn: conn, err: err}
}

// noteFailure records a failed attempt. A final one, with no relay left to wait for, wakes the users.
func (l *Link) noteFailure(err, relayErr error, final bool) {
	p, n := l.pool, l.peer
	if err == errNoConnection && p.isLeaf(n.name) {
		err = fmt.Errorf("%w: the node is a leaf, which is not dialed there, and has not called back yet; its link may be slow or cut", err)
	}
	if relayErr != nil {
		err = fmt.Errorf("%w; %v", err, relayErr) // a relay's claim must not decide about retries
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if l.isRetired {
		return
	}
	l.dialErr = err
	if final {
		l.hasFailed = true
		l.failed.Ring()
	}
	if c := n.carried; c != nil && l.kind == Pushes {
		c.url, c.err = l.Endpoint.URL, err
		if time.Since(c.since) > p.IdleTimeout {
			p.loseCarried(n, err)
		}
	}
	l.abandonIfUnwanted()
}

// abandonIfUnwanted ends a dial for which nothing waits. pool.mu is held.
//
// A dial to a far peer or through a relay can take longer than any call waits, and each further call would begin
// anew. So while connections are spare, such a dial goes on until the direct path and the relays have failed once.
func (l *Link) abandonIfUnwanted() {
	wanted := l.users.Count() > 0 || l.kind == Pushes && l.peer.carried != nil
	far, triesRelays := dialTrips*l.peer.lastTrip > DialTimeout, l.dialErr != nil
	mayFinish := (far || triesRelays) && !l.hasFailed && l.pool.hasSpareConnection()
	if !l.isOpen() && !wanted && !mayFinish {
		l.retireLocked(context.Canceled)
	}
}

// awaitOpen waits for the dial. errMoved means that l was retired, and the caller looks again.
func (l *Link) awaitOpen(ctx context.Context, patience Patience, failed <-chan struct{}) error {
	for {
		woken := false
		select {
		case <-l.opened:
			return nil
		case <-failed:
			woken = true
		case <-l.retired:
		case <-ctx.Done():
		}
		l.pool.mu.Lock()
		last := l.dialErr
		failed = l.failed.Next()
		l.pool.mu.Unlock()
		switch {
		case woken && (patience != UntilOpen || errors.Is(last, sp.ErrIdentity)):
			return last
		case ctx.Err() != nil && last != nil:
			return fmt.Errorf("%w, when last tried: %w", last, await.Cause(ctx))
		case ctx.Err() != nil:
			return fmt.Errorf("connecting: %w", await.Cause(ctx))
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
