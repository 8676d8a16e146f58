package peer

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"strings"
	"sync"
	"time"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/sp"
)

// Pauses count from the start of a dial. The kernel repeats its SYN after a second, so a peer
// that becomes reachable is found within about two seconds.
const (
	DialTimeout = 2 * time.Second
	redialMin   = 100 * time.Millisecond // doubles
	redialMax   = 2 * time.Second
)

func redialWait(tries int) time.Duration {
	d := min(redialMin<<min(tries, 10), redialMax)
	return d - rand.N(d/4)
}

// dialed is the result of an attempt to connect.
type dialed struct {
	conn connection
	via  string
	err  error
}

// race runs attempts to connect side by side.
type race struct {
	ctx    context.Context
	cancel context.CancelFunc
	wg     sync.WaitGroup
}

func newRace(ctx context.Context) *race {
	r := new(race)
	r.ctx, r.cancel = context.WithCancel(ctx)
	return r
}

// start runs attempt and sends its result to results, which must be unbuffered.
func (r *race) start(results chan<- dialed, attempt func(context.Context) dialed) {
	r.wg.Go(func() {
		d := attempt(r.ctx)
		select {
		case results <- d:
		case <-r.ctx.Done():
			if d.err == nil {
				d.conn.Close()
			}
		}
	})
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
	var redial, tryRelays <-chan time.Time
	stalls, troubled := l.history()
	if stalls > 0 {
		await.Sleep(l.ctx, redialWait(stalls-1))
	}
	if troubled && p.Relay {
		tryRelays = time.After(redialMin) // a direct path that works again should win
	}
	r := newRace(l.ctx)
	defer r.end()
	direct, spliced := make(chan dialed), make(chan dialed)
	r.start(direct, l.dialDirect)
	var directErr, relayErr error
	var relayed time.Time // when the last round of relays ended
	for tries, begun, splicing := 0, time.Now(), false; ; {
		select {
		case <-redial:
			if l.reconcile(); l.ctx.Err() == nil {
				begun = time.Now()
				r.start(direct, l.dialDirect)
			}
		case <-tryRelays:
			splicing = true
			r.start(spliced, l.dialRelays)
		case d := <-direct:
			if d.err == nil {
				return d.conn, nil
			}
			directErr, redial, tryRelays = d.err, time.After(redialWait(tries)-time.Since(begun)), nil
			tries++
			if p.Relay && MayRelay(d.err) && !splicing && time.Since(relayed) >= RelayPause {
				splicing = true
				r.start(spliced, l.dialRelays)
			}
			l.noteFailure(directErr, relayErr, !splicing || !MayRelay(d.err))
		case d := <-spliced:
			if d.err == nil {
				l.Via = d.via
				return d.conn, nil
			}
			if splicing = false; d.err != errNoRelay {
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

// history returns how many links in a row wrote none of the carried pushes, and whether the
// direct path to the peer is known to be in trouble.
func (l *Link) history() (stalls int, troubled bool) {
	l.pool.mu.RLock()
	defer l.pool.mu.RUnlock()
	n := l.peer
	if l.kind == Pushes && n.carried != nil {
		stalls = n.carried.tries
	}
	other := n.current[1-l.kind]
	return stalls, !n.silent.IsZero() || other != nil && other.isOpen() && other.Via != ""
}

func (l *Link) dialDirect(ctx context.Context) dialed {
	p := l.pool
	p.Counters.Dials.Add(1)
	conn, err := p.handshake(ctx, l.kind, l.peer.name, l.Endpoint, p.SP)
	if err != nil {
		p.Counters.DialFailures.Add(1)
	}
	return dialed{conn: conn, err: err}
}

// handshake connects to node over the network of cfg. Both nodes have certificates, or neither.
func (p *Pool) handshake(ctx context.Context, kind Kind, node string, ep codec.Endpoint, cfg sp.Config) (conn connection, err error) {
	switch secure := strings.HasPrefix(ep.URL, "tls+tcp://"); {
	case secure && cfg.Identity == nil:
		return nil, fmt.Errorf("%w: the peer requires a certificate, and this node has none", sp.ErrIdentity)
	case !secure && cfg.Identity != nil:
		return nil, fmt.Errorf("%w: the peer's endpoint has no TLS", sp.ErrIdentity)
	}
	ctx, cancel := context.WithTimeout(ctx, DialTimeout)
	defer cancel()
	if cfg.Node = node; kind == Calls {
		conn, err = sp.DialRequestConn(ctx, ep.URL, cfg)
	} else {
		conn, err = sp.DialPushConn(ctx, ep.URL, cfg)
	}
	switch {
	case err == nil:
		return conn, nil
	case ctx.Err() != nil:
		return nil, errNoConnection
	}
	return nil, Cause(err)
}

// noteFailure records a failed attempt. A final one, with no relay left to wait for, wakes the users.
func (l *Link) noteFailure(err, relayErr error, final bool) {
	p, n := l.pool, l.peer
	if relayErr != nil {
		err = fmt.Errorf("%w; %v", err, relayErr) // a relay's claim must not decide about retries
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if l.isRetired {
		return
	}
	if l.dialErr = err; final {
		l.hasFailed = true
		l.failed.Ring()
	}
	if c := n.carried; c != nil && l.kind == Pushes {
		if c.url, c.err = l.Endpoint.URL, err; time.Since(c.since) > p.IdleTimeout {
			p.loseCarried(n, err)
		}
	}
	l.abandonIfUnwanted()
}

// abandonIfUnwanted ends a dial for which nothing waits. pool.mu is held.
func (l *Link) abandonIfUnwanted() {
	if !l.isOpen() && l.users.Count() == 0 && (l.kind == Calls || l.peer.carried == nil) {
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
