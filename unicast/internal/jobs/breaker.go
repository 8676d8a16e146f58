package jobs

import (
	"errors"
	"log/slog"
	"math/bits"
	"slices"
	"time"

	"github.com/parley-mesh/parley/unicast/internal/peer"
)

// The circuit breaker pauses a member whose handler keeps failing or hangs. A member that fails quickly always has free
// slots, so it would otherwise keep attracting jobs.
const (
	pauseAfter = 5 // consecutive failures
	minPause   = time.Second
	maxPause   = 30 * time.Second

	// A timeout costs the caller more than an error, so the breaker opens sooner for timeouts and backs off faster.
	hangAfter    = 3 // consecutive timeouts
	hangBackoff  = 4
	maxHangPause = 20 * time.Second

	replyScale = 1 << 16 // the fixed-point scale of Queue.timeoutsPerReply
)

var errHangs = errors.New("its recent calls timed out without a reply")

type breaker struct {
	failures   uint8 // one bit per recent result, set for a failure; the lowest bit is the latest
	timeouts   int   // timeouts since repliedAt that suggest that the member hangs
	misses     int   // timeouts since repliedAt, including those that may have other causes
	hangs      bool
	repliedAt  time.Time
	replyTime  time.Duration // moving average
	pause      time.Duration // length of the latest pause; 0 after a success
	pausedAt   time.Time
	pauseUntil time.Time
}

// pausedLocked reports whether w is paused by the circuit breaker. A pause applies only while another member is
// healthy, so that bad messages or overload cannot disable the whole group.
func (q *Queue) pausedLocked(w *memberView, now time.Time) bool {
	if w.pause == 0 || !now.Before(w.pauseUntil) {
		return false
	}
	return slices.ContainsFunc(q.members, func(other *memberView) bool {
		return bits.OnesCount8(other.failures) <= 1 && (other.lastErr == nil || other.lastErr == peer.ErrBusy)
	})
}

// beginTrial reports whether the next job is a trial, which tests whether a hung member has recovered. If so, other
// jobs avoid the member until endTrial is called.
func (b *breaker) beginTrial(now time.Time) bool {
	if !b.hangs || now.Before(b.pauseUntil) {
		return false
	}
	b.pauseUntil = now.Add(maxHangPause)
	return true
}

// endTrial ends the pause that beginTrial imposed, so that another trial can start.
func (b *breaker) endTrial() {
	if b.hangs {
		b.pauseUntil = b.pausedAt.Add(b.pause)
	}
}

func (q *Queue) recordReplyLocked(w *memberView, took time.Duration, now time.Time) {
	if w.hangs {
		w.hangs, w.pauseUntil = false, now
	}
	q.timeoutsPerReply += (min(w.misses, 8)*replyScale - q.timeoutsPerReply) >> 5
	w.failures <<= 1
	w.timeouts, w.misses = 0, 0
	w.repliedAt, w.replyTime = now, movingMean(w.replyTime, took)
}

// hangThresholdLocked returns the number of consecutive timeouts after which a member is considered hung. It
// increases if members often reply again after timeouts, which indicates that the callers' deadlines are short.
func (q *Queue) hangThresholdLocked() int { return hangAfter + 32*q.timeoutsPerReply/replyScale }

func (q *Queue) recordFailureLocked(w *memberView, now time.Time) {
	w.failures |= 1
	inRow := bits.TrailingZeros8(^w.failures)
	// Failures during a pause, such as those of jobs that were already in flight, do not extend it.
	if inRow < pauseAfter || w.pause > 0 && now.Before(w.pauseUntil) {
		return
	}
	q.pauseLocked(w, min(2*w.pause, maxPause), now)
}

func (q *Queue) recordTimeoutLocked(a *Attempt, now time.Time) {
	w := a.to
	if now.Sub(a.begun) > q.typical/4 {
		w.misses++
	}
	if !q.suggestsHangLocked(a, now) {
		return
	}
	w.failures = w.failures<<1 | 1
	w.timeouts++
	if w.hangs && a.isTrial || !w.hangs && w.timeouts >= q.hangThresholdLocked() {
		w.hangs = true
		q.pauseLocked(w, min(hangBackoff*w.pause, maxHangPause), now)
	}
}

func (q *Queue) suggestsHangLocked(a *Attempt, now time.Time) bool {
	w, took := a.to, now.Sub(a.begun)
	switch usual := max(q.typical, w.replyTime); {
	case w.repliedAt.After(a.begun):
		return false // the member is serving other jobs
	case usual == 0 || took < usual+usual/4+w.RTT+rapid:
		return false // the deadline may be too short for a healthy member
	}
	// If the job spent much of its time in the queue, the cause is overload.
	return w.hangs || a.waited < took/4
}

func (q *Queue) pauseLocked(w *memberView, pause time.Duration, now time.Time) {
	w.pause = max(pause, minPause)
	w.pausedAt, w.pauseUntil = now, now.Add(w.pause)
	if q.pausedLocked(w, now) {
		q.s.cfg.Warn("member is paused because "+w.pauseReason(), slog.String("peer", w.Name),
			slog.String("group", q.key.Group), slog.String("topic", q.key.Topic), slog.Duration("for", w.pause))
	}
}

func (b *breaker) pauseReason() string {
	if b.hangs {
		return errHangs.Error()
	}
	return "its handler keeps failing"
}
