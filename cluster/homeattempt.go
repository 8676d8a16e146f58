package cluster

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/mlnet"
	"github.com/parley-mesh/parley/cluster/internal/roster"
	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/net/sockerr"
)

// This file has one attempt to make a home of a member, and the pause before the next one there.

// trial holds the attempts to connect to one member.
type trial struct {
	member   *roster.Record // as it was last
	next     time.Time      // not before
	failures int
	begun    time.Time // of the latest attempt that has no TCP connection yet
	greeting int       // attempts that have one

	result attemptResult // of the latest attempt that has ended, and was not abandoned
	err    error         // of that attempt
}

func (t *trial) isUnderWay() bool { return t.greeting > 0 || time.Since(t.begun) < attemptGap }

// trialOfLocked returns the attempts at a member.
// Its earlier failures do not count once it has restarted, moved or come back. Node.mu is held.
func (h *homes) trialOfLocked(r *roster.Record) *trial {
	t := cmp.Or(h.tried[r.Name], &trial{member: r})
	if r.Key != t.member.Key || !slices.Equal(r.Addrs(), t.member.Addrs()) || r.Alive() && !t.member.Alive() {
		t.next = time.Time{}
		t.failures = 0
	}
	t.member = r
	return t
}

// unansweredAtLocked returns when the latest attempt at a member began, if that has had no answer. Node.mu is held.
func (h *homes) unansweredAtLocked(r *roster.Record) time.Time {
	if t := h.tried[r.Name]; t != nil {
		return t.begun
	}
	return time.Time{}
}

// attemptResult is how an attempt has ended. It decides when that member is dialed again:
//
//	result               beside a home that answers  otherwise
//	accepted, abandoned  after attemptGap            after attemptGap
//	rejected, refused    backoff to maxSpareGap      backoff to maxAttemptGap
//	unanswered           backoff to maxSpareGap      at its next turn, since this leaf's network may be at fault
type attemptResult int

const (
	attemptAccepted   attemptResult = iota // the member is a home now
	attemptAbandoned                       // this leaf has enough homes, waits for a former one, or stops
	attemptRejected                        // TCP has connected, and the handshake or the hello has failed
	attemptRefused                         // nothing listens at the port
	attemptUnanswered                      // silence, or no route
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

// homeAttempt is one dial of a trial. Several may be under way at one member; see attemptGap.
type homeAttempt struct {
	trial     *trial
	isFormer  bool // this leaf's HomeList names the member
	isSpare   bool // another home answered when it began
	connected bool // TCP has, and the attempt counts in trial.greeting
}

// tryHome makes one attempt to connect to r, and records its result in t. isSpare says that another home answers.
func (h *homes) tryHome(ctx context.Context, r *roster.Record, t *trial, isSpare bool) {
	n := h.node
	dialing, cancel := mlnet.WithinTrips(ctx, attemptTime, exchangeTrips)
	defer cancel()
	a := &homeAttempt{trial: t, isSpare: isSpare, isFormer: slices.Contains(n.record(n.key).HomeList.Homes, r.Name)}
	_, err := h.connect(dialing, n.dialer.directPath(r), n.dialer.Addr(r), func() {
		mlnet.Prolong(dialing, n.timing.streamTimeout())
		if !h.beginGreeting(a) {
			cancel()
		}
	})
	if err == errAlreadyHome && h.isHome(r.Name) {
		err = nil // a concurrent attempt at the same member has succeeded
	}
	h.endAttempt(a, err)
	h.wake()
}

// beginGreeting follows TCP's handshake, and reports whether the attempt goes on.
func (h *homes) beginGreeting(a *homeAttempt) bool {
	h.node.mu.Lock()
	defer h.node.mu.Unlock()
	h.outage.noteConnected()
	a.trial.begun = time.Time{}
	if !a.isFormer && h.outage.isFormersTurn() {
		// The attempt has only shown that the network is back.
		return false
	}
	a.connected = true
	a.trial.greeting++
	return true
}

// endAttempt applies the table of attemptResult.
func (h *homes) endAttempt(a *homeAttempt, err error) {
	n := h.node
	n.mu.Lock()
	defer n.mu.Unlock()
	t := a.trial
	if a.connected {
		t.greeting--
	}
	result := resultOf(err, a.connected)
	if result != attemptAbandoned {
		t.result = result
		t.err = err
	}
	online := h.isOnlineLocked()
	isSpare := a.isSpare && online // else the failure may have been that of this leaf's network
	switch result {
	case attemptAccepted, attemptAbandoned:
		t.next = time.Now().Add(attemptGap) // should the home hang up at once
	case attemptRejected, attemptRefused:
		t.begun = time.Time{}
		h.backOffLocked(t, isSpare)
	case attemptUnanswered:
		if isSpare {
			h.backOffLocked(t, isSpare)
		} else if !online && !a.isFormer && errors.Is(err, mlnet.ErrNoAnswer) {
			// Silent homes may just have crashed. A further silent member points to the network.
			h.outage.noteSilence()
		}
	}
	if result == attemptRejected {
		name := t.member.Name
		n.rejoinLog.Line("home "+name, slog.LevelInfo, "cannot use a member as a home for this leaf; retrying", "peer", name, "err", err)
	}
}

// backOffLocked counts a failure, and sets the time of the next attempt. Node.mu is held.
func (h *homes) backOffLocked(t *trial, isSpare bool) {
	pauses := await.Backoff{Min: attemptGap, Max: maxAttemptGap}
	if isSpare {
		pauses.Max = maxSpareGap
	}
	pause := pauses.After(t.failures)
	if left := time.Until(h.eagerUntil) - attemptGap; left > 0 && h.phaseLocked() == phaseEager && h.node.settings.SavePower {
		// A pause that outlasts this phase would last for a whole rest.
		pause = min(pause, left)
	}
	t.next = time.Now().Add(pause)
	t.failures++
}

// hastenTrialsLocked ends the pauses that refusals have earned, which may be longer than eagerTime. Node.mu is held.
func (h *homes) hastenTrialsLocked() {
	for _, t := range h.tried {
		t.next = time.Now().Add(min(time.Until(t.next), attemptGap))
		t.failures = 0
	}
}

// forgetTrialsLocked makes every member worth an attempt again. Node.mu is held.
func (h *homes) forgetTrialsLocked() { clear(h.tried) }

// latestFailureLocked returns the error of the latest attempt at some member, or nil. One that has connected says most.
// Node.mu is held.
func (h *homes) latestFailureLocked() (err error) {
	for _, name := range slices.Sorted(maps.Keys(h.tried)) {
		if t := h.tried[name]; t.err != nil && (err == nil || t.result == attemptRejected) {
			err = fmt.Errorf("%s: %w", name, t.err)
		}
	}
	return err
}
