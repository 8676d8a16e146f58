package unicast

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/net/sockerr"
	"github.com/parley-mesh/parley/internal/protocol"
	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
	"github.com/parley-mesh/parley/internal/wiring"
	"github.com/parley-mesh/parley/sp"
	"github.com/parley-mesh/parley/unicast/internal/peer"
)

// This file decides whether and when to retry a failed attempt, and which message ID to use.

// retryBackoff is the backoff between the attempts of a call. The first retry after a broken connection is immediate.
var retryBackoff = await.Backoff{Min: 20 * time.Millisecond, Max: time.Second}

// pingAttempts limits the attempts for a ping whose connection breaks before it is written.
const pingAttempts = 3

// A retryClass describes how an attempt failed, which determines whether a retry can help.
type retryClass uint8

const (
	final    retryClass = iota // no retry can help
	notSent                    // the connection closed before the message was completely written
	lost                       // the connection closed after the message was written
	absent                     // the member list has no endpoint for the node
	noLink                     // no connection could be made
	rejected                   // the node is shutting down, or a different node or instance replied
)

type retry struct {
	attempts            int
	backoffs            int
	hasRetried          bool
	addressed           bool      // the message has been assigned an ID
	instance            uint64    // the receiving instance for which the ID is valid
	first               time.Time // when the ID was assigned, just before the first write
	mayBeHandled        bool      // the current receiving instance may have handled the message
	mayBeHandledEarlier bool      // an earlier instance may have handled the message
	lostBecause         *Error    // the failure that left the outcome unknown
	rejectedSince       time.Time // when the current instance first rejected the call
}

// address sets the ID and timeout of env for the next attempt. If the receiver may have handled the message, the ID
// stays the same so that the receiver can detect the duplicate. Otherwise, each attempt gets a new sequence number,
// because the old one may have dropped out of the receiver's window.
//
// If address returns an error, env must not be sent: it has expired, its headers do not fit, or an earlier instance may
// have handled it.
func (m *Messenger) address(c *callState, env *wirefmt.Envelope, l *peer.Link, now time.Time) error {
	r, o, instance := &c.retry, &c.options, l.Endpoint.Instance
	env.ToInstance, env.Timeout = instance, c.timeout(now)
	if o.expired(now, env) {
		return ErrExpired
	}
	if err := m.checkHeaders(env); err != nil {
		return err
	}
	if !r.addressed || r.instance != instance {
		// This is the first attempt, the first attempt to a new instance, or an Idempotent message that is resent as
		// a new one.
		if r.mayBeHandled && !o.idempotent {
			// The new instance could not detect the duplicate.
			return peer.ErrReplaced
		}
		r.addressed, r.instance = true, instance
		if r.attempts > 0 {
			r.mayBeHandledEarlier = r.mayBeHandledEarlier || r.mayBeHandled
			r.mayBeHandled, r.rejectedSince = false, time.Time{}
		}
	}
	if !r.mayBeHandled && env.Topic != protocol.TopicStream { // stream frames do not use the receiver's sequence numbers
		env.ID, r.first = wirefmt.NewID(m.instance, l.NextNumber()), now
	}
	if r.attempts > 0 {
		env.Extras.Resent, env.Extras.Age = r.mayBeHandled, 0
		if r.mayBeHandled {
			// The receiver uses the age to determine whether it would still have a record of the original.
			m.counters.of(env).resent.Add(1)
			env.Extras.Age = now.Sub(r.first)
		}
	}
	return nil
}

func (m *Messenger) exchange(c *callState, env *wirefmt.Envelope) ([]byte, *Error) {
	reply, failure, class := m.attemptUnlessKilled(c, env)
	if failure == nil {
		return reply, nil
	}
	return m.retryAfter(c, env, class, failure)
}

func (m *Messenger) retryAfter(c *callState, env *wirefmt.Envelope, class retryClass, failure *Error) (reply []byte, _ *Error) {
	for failure != nil {
		if last := m.awaitRetry(c, env, class, failure); last != nil {
			if last.Outcome == Unknown && errors.Is(c.ctx.Err(), context.Canceled) {
				// The caller has canceled, but the handler may still be running.
				m.pool.Cancel(env.To, env.ID)
			}
			return nil, last
		}
		c.step("retry", "", failure)
		reply, failure, class = m.attemptUnlessKilled(c, env)
	}
	return reply, nil
}

// waitsForRestart reports whether the next instance of a node could still complete the call.
func (m *Messenger) waitsForRestart(c *callState) bool {
	return m.cfg.RestartWait > 0 && (!c.retry.mayBeHandled || c.options.idempotent)
}

// attemptUnlessKilled makes the next attempt. A call that does not wait for a restart fails as soon as the node's port
// refuses connections, which is seconds before the node is listed as failed.
func (m *Messenger) attemptUnlessKilled(c *callState, env *wirefmt.Envelope) ([]byte, *Error, retryClass) {
	if env.Kind != codec.KindPing && !m.waitsForRestart(c) {
		waiting, stop := c.waiting()
		defer stop()
		l, failure := m.connect(waiting, peer.Calls, env.To, peer.UntilRefused)
		if failure != nil {
			c.step("connect", failure.URL, failure)
			return nil, failure, classOf(failure, env.To)
		}
		defer l.Release()
	}
	return m.attempt(c, env)
}

// awaitRetry waits until the next attempt of a failed call is due, and returns nil. If the call must not be retried,
// it returns the final error.
func (m *Messenger) awaitRetry(c *callState, env *wirefmt.Envelope, f retryClass, failure *Error) *Error {
	r := &c.retry
	r.attempts++
	c.used = true
	if f == lost {
		r.mayBeHandled, r.lostBecause = true, failure
	}
	if f == absent && c.options.restartWait > 0 {
		if _, wasListed := m.pool.GoneSince(env.To, nil); wasListed {
			failure.Err = wiring.WithdrawnError{Err: failure.Err}
		}
	}
	if env.Kind == codec.KindPing {
		// A ping reports the current state, so retry it only if it was never sent.
		if f == notSent && r.attempts < pingAttempts && c.ctx.Err() == nil {
			return nil
		}
		return failure
	}
	if m.pool.IsClosing() && !errors.Is(failure, ErrClosed) {
		failure.Err = fmt.Errorf("%w: %w", ErrClosed, failure.Err)
	}
	c.options.markExpired(failure)
	// An oversized reply closes the connection, and would do so on every retry.
	if f == final || c.ctx.Err() != nil || m.pool.IsClosing() || errors.Is(failure, sp.ErrOversized) || errors.Is(failure, ErrExpired) {
		return r.finalError(c.ctx, failure)
	}
	if c.options.expired(time.Now(), env) {
		failure.Err = fmt.Errorf("%w: %w", failure.Err, ErrExpired)
		return r.finalError(c.ctx, failure)
	}
	until, mayRetry := m.retryUntil(c, env, f, failure)
	if !mayRetry {
		return r.finalError(c.ctx, failure)
	}
	m.counters.of(env).retried.Add(1)
	if err := m.delayRetry(c, env.To, f, until); err != nil {
		if err == ErrClosed {
			failure.Err = fmt.Errorf("%w: %w", err, failure.Err)
		}
		return r.finalError(c.ctx, failure)
	}
	return nil
}

// retryUntil reports whether a call may be retried, and until when. A zero time means until the call's context is
// done.
func (m *Messenger) retryUntil(c *callState, env *wirefmt.Envelope, f retryClass, failure *Error) (until time.Time, ok bool) {
	r := &c.retry
	switch f {
	case absent:
		if (r.mayBeHandled || r.mayBeHandledEarlier) && !c.options.idempotent {
			return until, false // the instance that knew the outcome is gone
		}
		until = m.expectedUntil(env.To, failure.Err, c.options.restartWait)
		return until, time.Now().Before(until)
	case noLink:
		// The node is in the member list, so a later dial may succeed, unless the error is local or the instance is gone.
		return until, !peer.IsLocal(failure) && (m.waitsForRestart(c) || !sockerr.Refused(failure))
	case rejected:
		// The node is probably restarting, so wait up to Config.RestartWait for its next instance.
		if r.rejectedSince.IsZero() {
			r.rejectedSince = time.Now()
		}
		until = r.rejectedSince.Add(c.options.restartWait)
		return until, time.Now().Before(until)
	}
	return until, true
}

// expectedUntil returns the time until which a call should wait for a node whose Lookup failed with err. Calls wait
// for a node that was listed recently, and for a new node that gossip is about to announce.
func (m *Messenger) expectedUntil(node string, err error, delay time.Duration) (until time.Time) {
	if delay == 0 {
		// Waiting is disabled, as it is for calls on reserved topics.
		return until
	}
	if since, gone := m.pool.GoneSince(node, err); gone {
		until = since.Add(delay)
	}
	listed := instanceOf(err)
	if first, ok := m.seen.FirstContact(node); ok && first.Instance != listed {
		// An instance that gossip has not announced yet has sent this node a message.
		until = slices.MaxFunc([]time.Time{until, first.At.Add(delay)}, time.Time.Compare)
	}
	// A seed can call this node before this node has the seed's member list, so early handlers also wait for unknown
	// nodes.
	if first := m.firstHandled.Load(); first != nil && listed == 0 && m.handlerRuns() {
		until = slices.MaxFunc([]time.Time{until, first.Add(min(delay, joinWait))}, time.Time.Compare)
	}
	return until
}

// joinWait is how long after a Messenger's first message its handlers wait for unknown nodes.
const joinWait = 2 * time.Second

func (m *Messenger) noteHandler() {
	if m.firstHandled.Load() == nil {
		m.firstHandled.CompareAndSwap(nil, new(time.Now()))
	}
}

// delayRetry waits for the backoff before the next attempt, or until the member list's entry for node changes. If it
// returns an error, the call must fail.
func (m *Messenger) delayRetry(c *callState, node string, f retryClass, until time.Time) error {
	r := &c.retry
	before, beforeErr := m.dir.Lookup(node, ServiceRep)
	var delay time.Duration
	switch {
	case f == absent:
		// A retry cannot succeed until the member list changes.
		if beforeErr == nil {
			return nil
		}
		delay = time.Until(until)
	case !r.hasRetried && (f == notSent || f == lost):
		r.hasRetried = true // retry immediately, because a new connection is likely to work
		return nil
	default:
		delay = retryBackoff.After(r.backoffs)
		r.backoffs++
		r.hasRetried = true
	}
	if c.options.hasTTL {
		delay = min(delay, time.Until(c.options.expires)+time.Millisecond)
	}
	timer := time.NewTimer(delay)
	defer timer.Stop()
	for {
		changed := m.pool.Changed()
		if at, err := m.dir.Lookup(node, ServiceRep); at != before || (err == nil) != (beforeErr == nil) || peer.NodeFailed(err) != peer.NodeFailed(beforeErr) {
			return nil
		}
		select {
		case <-timer.C:
			return nil
		case <-changed:
			// Check again, because the change may concern another node.
		case <-c.ctx.Done():
			return c.ctx.Err()
		case <-m.pool.Closing():
			return ErrClosed
		}
	}
}

// finalError adjusts the last failure so that it reflects the outcome of all attempts.
func (r *retry) finalError(ctx context.Context, failure *Error) *Error {
	if (r.mayBeHandled || r.mayBeHandledEarlier) && failure.Outcome == NotDelivered {
		failure.Outcome = Unknown
		if r.lostBecause != nil {
			failure.URL, failure.Err = r.lostBecause.URL, fmt.Errorf("%w; then: %w", r.lostBecause.Err, failure.Err)
		}
	}
	if ctx.Err() != nil && !errors.Is(failure.Err, ctx.Err()) {
		if r.attempts > 1 {
			failure.Err = fmt.Errorf("%w, in the last of %d attempts", failure.Err, r.attempts)
		}
		failure.Err = wiring.Interrupted(failure.Err, await.Cause(ctx))
	}
	return failure
}

func classOf(failure *Error, node string) retryClass {
	switch {
	case failure == nil:
		return final
	case failure.URL == "": // the member list has no endpoint
		return absent
	case errors.Is(failure, ErrIdentity):
		// Either the node failed to authenticate, or a different node is at its old address.
		if isAuthFailure(failure, node) {
			return final
		}
		return rejected
	}
	return noLink
}
