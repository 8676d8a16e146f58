package peer

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/parley-mesh/parley/identity"
	"github.com/parley-mesh/parley/internal/net/tcp"
	"github.com/parley-mesh/parley/internal/net/underlay"
	"github.com/parley-mesh/parley/sp"
)

// stage says how far an attempt has got.
type stage uint8

const (
	racing     stage = iota // the dialer tries the direct way, and may ask third nodes
	directOnly              // no third node is left to wait for
	connected               // the dialer has chosen a path, and the handshake runs
)

// attempt is one dial of a link, with its handshake.
//
// An attempt that is overdue counts as failed, so that a fresh SYN gets its turn. But the peer may only be farther
// away than was known, or behind a slow relay. So one such attempt at a time goes on, and still wins if it connects.
type attempt struct {
	*attempts
	limit   time.Duration // for the dialer, and again for the handshake
	timer   *time.Timer
	changed chan struct{} // buffered: the dialer has reported a failure

	mu                         sync.Mutex
	stage                      stage
	path                       path
	directErr, intermediaryErr error
}

// run makes the attempt, and passes on what becomes of it.
func (a *attempt) run() {
	ctx, cancel := context.WithCancel(a.ctx)
	defer cancel()
	defer a.timer.Stop()
	done := make(chan dialed, 1)
	a.wg.Go(func() { done <- a.connect(ctx) })
	begun := time.Now()
	var postponed sync.Once
	postpone := func(err error) {
		if ctx.Err() == nil {
			postponed.Do(func() { a.link.postpone(begun, a.suggestsOverload(err)) })
		}
	}
	allowNext := sync.OnceFunc(func() {
		a.link.pool.Counters.DialFailures.Add(1)
		a.next <- struct{}{}
	})

	isOverdue, isReported := false, false
	for {
		select {
		case d := <-done:
			if d.err == nil {
				a.win(d)
				return
			}
			postpone(d.err)
			allowNext()
			// A cancelled attempt says nothing about the peer.
			if ctx.Err() == nil && !isReported {
				a.reportFailure(d.err)
			}
			return
		case <-a.changed:
			// The direct way or the third nodes have failed, and the dialer goes on with the other.
			if !isReported {
				isReported = a.reportDial(isOverdue)
			}
			if isOverdue && a.isFutile() {
				cancel()
			}
		case <-a.timer.C:
			postpone(nil)
			if !isReported {
				isReported = a.reportDial(true) || a.reportStall()
			}
			allowNext()
			if isOverdue { // that was the time of its handshake
				continue
			}
			isOverdue = true
			if !a.isFutile() && a.lingering.CompareAndSwap(nil, a) {
				// No other overdue attempt runs, so this one may go on beside the next.
				continue
			}
			cancel()
			isReported = true
		}
	}
}

// isFutile reports whether an overdue attempt would only keep sending SYNs to an overloaded peer, past the schedule.
// Unless a relay has failed to reach the peer too, the answer may just be slow.
func (a *attempt) isFutile() bool {
	a.mu.Lock()
	isSilent := a.stage == directOnly && errors.Is(a.intermediaryErr, underlay.ErrNoRoute)
	a.mu.Unlock()
	return isSilent && a.link.schedule().isOverloaded
}

// connect dials, and shakes hands.
func (a *attempt) connect(ctx context.Context) dialed {
	l := a.link
	p, n := l.pool, l.peer
	p.Counters.Dials.Add(1)
	toLeaf := p.leaves.IsLeaf(n.name)
	p.mu.Lock()
	l.toLeaf = toLeaf
	early := !n.cautious
	p.mu.Unlock()
	options := underlay.DialOptions{
		DirectOnly:           p.NoRelays && !toLeaf,
		DirectFailed:         a.onDirectFailed,
		IntermediariesFailed: a.onIntermediariesFailed,
	}
	if p.Paths == nil || options.DirectOnly {
		// No third node will be asked, so the users need not wait for one.
		a.onIntermediariesFailed(nil)
	}
	d := p.handshake(ctx, handshake{kind: l.kind, node: n.name, ep: l.Endpoint, options: options, early: early, connected: a.onConnected})
	if d.err == nil && d.Via != "" {
		d.err = l.greet(ctx, d.conn, d.Via)
		if d.err != nil {
			d.conn.Close()
		}
	}
	if d.err == nil && !early {
		// The peer has admitted this connection, so the next may send its first call early again.
		p.mu.Lock()
		n.cautious = false
		p.mu.Unlock()
	}
	return d
}

func (a *attempt) onDirectFailed(err error) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.directErr = dialCause(err)
	a.wake()
}

func (a *attempt) onIntermediariesFailed(err error) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.stage, a.intermediaryErr = directOnly, err
	a.wake()
}

func (a *attempt) wake() {
	select {
	case a.changed <- struct{}{}:
	default:
	}
}

// onConnected gives the handshake a time of its own, whatever the dialer has used up.
func (a *attempt) onConnected(chosen path, roundTrip time.Duration) {
	a.timer.Reset(max(a.limit, dialTrips*roundTrip))
	a.mu.Lock()
	a.stage, a.path = connected, chosen
	a.mu.Unlock()

	p := a.link.pool
	p.mu.Lock()
	defer p.mu.Unlock()
	a.link.peer.lastTrip = roundTrip
}

// reportDial records what is known of a dial that still runs. It reports whether the users need wait no longer.
func (a *attempt) reportDial(isOverdue bool) (final bool) {
	a.mu.Lock()
	stage, err, intermediaryErr := a.stage, a.directErr, a.intermediaryErr
	a.mu.Unlock()
	if stage == connected || err == nil && !isOverdue {
		// The handshake decides now, or the direct way still has time.
		return false
	}
	l := a.link
	if err == nil && l.pool.leaves.IsLeaf(l.peer.name) {
		// A leaf is not dialed, so what is overdue is its call back.
		err = errNoCallBack
	}
	err = withIntermediaryErr(cmp.Or(err, errNoConnection), intermediaryErr)
	final = isOverdue && stage == directOnly
	l.noteFailure(err, final)
	return final
}

// reportStall records an overdue handshake, and reports whether there is one.
func (a *attempt) reportStall() bool {
	a.mu.Lock()
	stalls := a.stage == connected
	a.mu.Unlock()
	if stalls {
		a.reportFailure(errNoConnection)
	}
	return stalls
}

// reportFailure records that the attempt has failed. If its path may be the cause, the dialer is told, and the
// users wait for one more attempt.
func (a *attempt) reportFailure(err error) {
	a.mu.Lock()
	route := a.path.Route
	err = withIntermediaryErr(err, a.intermediaryErr)
	a.mu.Unlock()
	l := a.link
	p, node := l.pool, l.peer.name
	if _, isFull := errors.AsType[*tcp.FullError](err); isFull {
		// The node itself has answered, so no other path helps.
		l.noteFailure(fmt.Errorf("%w: %w", ErrBusy, Cause(err)), true)
		return
	}
	isOtherNode := errors.Is(err, identity.ErrNotMeant)
	final := true
	switch {
	case errors.Is(err, tcp.ErrOverloaded) && l.believesOverload():
		// The path works, and a relay would only add to the peer's load.
		final = a.hasRetried.Swap(true)
	case route.Kind != underlay.RouteUnknown && (isOtherNode || !errors.Is(err, sp.ErrIdentity)): // no other path makes a certificate valid
		p.Paths.Suspect(node, route.Via)
		hasChoice := isOtherNode || len(p.Paths.Relays(node)) > 0
		final = !hasChoice || a.hasRetried.Swap(true)
	}
	if time.Until(l.schedule().next) > DialTimeout {
		final = true // the next attempt is too far away to wait for
	}
	if route.Via != "" {
		err = fmt.Errorf("via %s: %w", route.Via, err)
	}
	l.noteFailure(err, final)
}

// withIntermediaryErr adds what third nodes have said, unless package sp has left it in err. It is only text, since their
// claims must not decide about retries.
func withIntermediaryErr(err, intermediaryErr error) error {
	if intermediaryErr == nil || errors.Is(err, intermediaryErr) {
		return err
	}
	return fmt.Errorf("%w; %v", err, intermediaryErr)
}
