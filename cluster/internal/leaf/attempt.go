package leaf

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"slices"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/homeconn"
	"github.com/parley-mesh/parley/cluster/internal/mlnet"
	"github.com/parley-mesh/parley/cluster/internal/roster"
	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/net/sockerr"
)

// This file connects a leaf to one home, with backoff between attempts.

type dialState struct {
	member     *roster.Record // the member's most recently seen record
	next       time.Time      // earliest time of the next attempt
	failures   int
	begun      time.Time // start of the latest attempt; zero once that attempt connects or is refused
	handshakes int       // number of attempts that have a TCP connection and are in the handshake

	result attemptResult // result of the latest finished attempt that was not abandoned
	err    error         // the error that belongs to result
}

func (t *dialState) inProgress() bool { return t.handshakes > 0 || time.Since(t.begun) < attemptGap }

// dialStateOfLocked returns the dial state for a member. It resets the backoff if the member has restarted, moved or
// recovered.
func (l *Leaf) dialStateOfLocked(r *roster.Record) *dialState {
	t := cmp.Or(l.tried[r.Name], &dialState{member: r})
	if r.Key != t.member.Key || !slices.Equal(r.Addrs(), t.member.Addrs()) || r.Alive() && !t.member.Alive() {
		t.next = time.Time{}
		t.failures = 0
	}
	t.member = r
	return t
}

// unansweredAtLocked returns when the latest attempt to dial r started, or the zero time if r responded.
func (l *Leaf) unansweredAtLocked(r *roster.Record) time.Time {
	if t := l.tried[r.Name]; t != nil {
		return t.begun
	}
	return time.Time{}
}

// attemptResult is the outcome of an attempt. It determines when the member is dialed again:
//   - After an accepted or abandoned attempt, the delay is attemptGap.
//   - After any failure while another home is responsive, the leaf backs off up to maxSpareGap.
//   - Otherwise, a rejected or refused attempt backs off up to maxAttemptGap. An unanswered attempt does not back
//     off, because the leaf's own network may be at fault.
type attemptResult int

const (
	attemptAccepted   attemptResult = iota // the member has become a home
	attemptAbandoned                       // this leaf has enough homes, is waiting for a former home, or is stopping
	attemptRejected                        // TCP connected, but the handshake or the hello failed
	attemptRefused                         // nothing is listening on the port
	attemptUnanswered                      // no response, or no route
)

func resultOf(err error, connected bool) attemptResult {
	switch {
	case err == nil:
		return attemptAccepted
	case errors.Is(err, context.Canceled):
		return attemptAbandoned
	case connected:
		return attemptRejected
	case sockerr.Refused(err):
		return attemptRefused
	}
	return attemptUnanswered
}

// homeAttempt is one attempt to connect to a member. Attempts to the same member may overlap; see attemptGap.
type homeAttempt struct {
	state     *dialState
	isFormer  bool // the member is in this leaf's HomeList
	isSpare   bool // another home was responsive when the attempt started
	connected bool // TCP connected, and the attempt is counted in dialState.handshakes
}

// tryHome makes one attempt to connect to r, and records the result in t. isSpare is true if another home is
// responsive.
func (l *Leaf) tryHome(ctx context.Context, r *roster.Record, t *dialState, isSpare bool) {
	dialing, cancel := mlnet.WithRoundTripTimeout(ctx, homeconn.DialTime, mlnet.ExchangeTrips)
	defer cancel()
	a := &homeAttempt{state: t, isSpare: isSpare, isFormer: slices.Contains(l.Roster.Self().HomeList.Homes, r.Name)}
	_, err := l.connect(dialing, r, l.Dialer.Addr(r), func() {
		mlnet.ExtendDeadline(dialing, l.Clock.Stream)
		if !l.beginHandshake(a) {
			cancel()
		}
	})
	if err == homeconn.ErrAlreadyHome && l.Conns.IsHome(r.Name) {
		err = nil // a concurrent attempt at the same member has succeeded
	}
	l.endAttempt(a, err)
	l.wake()
}

// beginHandshake is called once TCP has connected, and reports whether the attempt should continue.
func (l *Leaf) beginHandshake(a *homeAttempt) bool {
	l.Roster.Lock()
	defer l.Roster.Unlock()
	l.outage.noteConnected()
	a.state.begun = time.Time{}
	if !a.isFormer && l.outage.prefersFormer() {
		// The network is back. Abandon this attempt, so that the leaf's former homes get the first chance to reconnect.
		return false
	}
	if a.state.handshakes > 0 {
		// Allow only one handshake at a time. Each end keeps only its newest connection, so if two handshakes finished
		// in a different order at each end, both connections would be closed.
		return false
	}
	a.connected = true
	a.state.handshakes++
	return true
}

func (l *Leaf) endAttempt(a *homeAttempt, err error) {
	l.Roster.Lock()
	defer l.Roster.Unlock()
	t := a.state
	if a.connected {
		t.handshakes--
	}
	result := resultOf(err, a.connected)
	if result != attemptAbandoned {
		t.result = result
		t.err = err
	}
	online := l.Conns.IsOnlineLocked()
	// Use the longer backoff only if the leaf is still online. Otherwise, its own network may have caused the failure.
	isSpare := a.isSpare && online
	switch result {
	case attemptAccepted, attemptAbandoned:
		t.next = time.Now().Add(attemptGap) // avoids a tight loop if the home closes the connection immediately
	case attemptRejected, attemptRefused:
		t.begun = time.Time{}
		l.backOffLocked(t, isSpare)
	case attemptUnanswered:
		if isSpare {
			l.backOffLocked(t, isSpare)
		} else if !online && !a.isFormer && errors.Is(err, mlnet.ErrNoAnswer) {
			// Timeouts at former homes may only mean that they crashed. A timeout at another member suggests a network
			// outage.
			l.outage.noteSilence()
		}
	}
	if result == attemptRejected {
		name := t.member.Name
		l.RejoinLog.Line("home "+name, slog.LevelInfo, "cannot use a member as a home for this leaf; retrying", "peer", name, "err", err)
	}
}

func (l *Leaf) backOffLocked(t *dialState, isSpare bool) {
	backoff := await.Backoff{Min: attemptGap, Max: maxAttemptGap}
	if isSpare {
		backoff.Max = maxSpareGap
	}
	delay := backoff.After(t.failures)
	if left := time.Until(l.eagerUntil) - attemptGap; left > 0 && l.phaseLocked() == phaseEager && l.SavePower {
		// Retry before the leaf starts saving power, or the attempt would be postponed by a whole sleep interval.
		delay = min(delay, left)
	}
	t.next = time.Now().Add(delay)
	t.failures++
}

// resetBackoffsLocked resets the backoff for all members, so that each can be retried within attemptGap.
func (l *Leaf) resetBackoffsLocked() {
	for _, t := range l.tried {
		t.next = time.Now().Add(min(time.Until(t.next), attemptGap))
		t.failures = 0
	}
}
