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

type stage uint8

const (
	racing     stage = iota // the dialer is trying the direct path, and possibly intermediaries
	directOnly              // only the direct path is left to wait for
	connected               // the dialer has chosen a path, and the handshake is running
)

// An attempt is one dial for a link, including the handshake. The dialer tries the direct path, and may also use
// intermediaries: other nodes, such as relays and homes, that help to reach the peer.
//
// An attempt that times out is overdue. It counts as failed, so that the next attempt can send a new SYN. Because the
// peer may merely be slow, one overdue attempt at a time keeps running, and is still used if it connects.
type attempt struct {
	*attempts
	limit   time.Duration // timeout for the dial, and separately for the handshake
	timer   *time.Timer
	changed chan struct{} // signaled when the dialer reports a failure; buffered

	mu                         sync.Mutex
	stage                      stage
	path                       path
	directErr, intermediaryErr error
}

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
			// A canceled attempt is no evidence of a problem with the peer.
			if ctx.Err() == nil && !isReported {
				a.reportFailure(d.err)
			}
			return
		case <-a.changed:
			// Either the direct path or the intermediaries have failed, and the dialer continues with the other.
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
			if isOverdue { // this was the second timeout, for the handshake
				continue
			}
			isOverdue = true
			if !a.isFutile() && a.lingering.CompareAndSwap(nil, a) {
				// No other overdue attempt is running, so let this one continue alongside the next.
				continue
			}
			cancel()
			isReported = true
		}
	}
}

// isFutile reports whether an overdue attempt should be canceled, because it would only keep sending SYNs to an
// overloaded peer. That is assumed only if a relay has also failed to reach the peer. Otherwise, the peer may just be
// slow.
func (a *attempt) isFutile() bool {
	a.mu.Lock()
	isSilent := a.stage == directOnly && errors.Is(a.intermediaryErr, underlay.ErrNoRoute)
	a.mu.Unlock()
	return isSilent && a.link.schedule().isOverloaded
}

func (a *attempt) connect(ctx context.Context) dialed {
	l := a.link
	p, n := l.pool, l.peer
	p.Counters.Dials.Add(1)
	toLeaf := p.Directory.IsLeaf(n.name)
	p.mu.Lock()
	l.toLeaf = toLeaf
	early := !n.cautious
	p.mu.Unlock()
	options := underlay.DialOptions{
		DirectOnly:           p.NoRelays && !toLeaf,
		DirectFailed:         a.onDirectFailed,
		IntermediariesFailed: a.onIntermediariesFailed,
	}
	if options.DirectOnly {
		// No intermediary will be tried, so callers need not wait for one.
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
		// The peer accepted this connection, so the next one may again send its first call without waiting to be
		// accepted.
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

// onConnected restarts the timer, so that the handshake gets a full timeout.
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

// reportDial records a failure or timeout of a dial that is still running. It reports whether the failure is final,
// so that callers should stop waiting.
func (a *attempt) reportDial(isOverdue bool) (final bool) {
	a.mu.Lock()
	stage, err, intermediaryErr := a.stage, a.directErr, a.intermediaryErr
	a.mu.Unlock()
	if stage == connected || err == nil && !isOverdue {
		return false
	}
	l := a.link
	if err == nil && l.pool.Directory.IsLeaf(l.peer.name) {
		// A leaf cannot be dialed, so the timeout means that it did not connect back.
		err = errNoCallBack
	}
	err = withIntermediaryErr(cmp.Or(err, errNoConnection), intermediaryErr)
	final = isOverdue && stage == directOnly
	l.noteFailure(err, final)
	return final
}

func (a *attempt) reportStall() bool {
	a.mu.Lock()
	stalls := a.stage == connected
	a.mu.Unlock()
	if stalls {
		a.reportFailure(errNoConnection)
	}
	return stalls
}

// reportFailure records that the attempt has failed. If the path may be the cause, it notifies the dialer and lets
// callers wait for one more attempt.
func (a *attempt) reportFailure(err error) {
	a.mu.Lock()
	route := a.path.Route
	err = withIntermediaryErr(err, a.intermediaryErr)
	a.mu.Unlock()
	l := a.link
	p, node := l.pool, l.peer.name
	if _, isFull := errors.AsType[*tcp.FullError](err); isFull {
		// The rejection came from the peer itself, so another path would not help.
		l.noteFailure(fmt.Errorf("%w: %w", ErrBusy, Cause(err)), true)
		return
	}
	isOtherNode := errors.Is(err, identity.ErrNotMeant)
	final := true
	switch {
	case errors.Is(err, tcp.ErrOverloaded) && l.trustsOverloadReport():
		// The path works, and a relay would only add to the peer's load.
		final = a.hasRetried.Swap(true)
	case route.Kind != underlay.RouteUnknown && (isOtherNode || !errors.Is(err, sp.ErrIdentity)): // another path cannot fix an invalid certificate
		p.Paths.Suspect(node, route.Via)
		hasChoice := isOtherNode || len(p.Paths.Relays(node)) > 0
		final = !hasChoice || a.hasRetried.Swap(true)
	}
	if time.Until(l.schedule().next) > DialTimeout {
		final = true // the next attempt is too far in the future to wait for
	}
	if route.Via != "" {
		err = fmt.Errorf("via %s: %w", route.Via, err)
	}
	l.noteFailure(err, final)
}

// withIntermediaryErr appends the error from the intermediaries to err, unless err already contains it. It does not
// wrap that error, because reports from other nodes must not affect retry decisions.
func withIntermediaryErr(err, intermediaryErr error) error {
	if intermediaryErr == nil || errors.Is(err, intermediaryErr) {
		return err
	}
	return fmt.Errorf("%w; %v", err, intermediaryErr)
}
