// Package overload decides how long a call may wait in a queue. Every queue of sends and requests uses it.
//
// An overloaded FIFO queue grows until each call starts just before its deadline, and then no call finishes. Parley's
// queues stay FIFO, which keeps every ordering and starves no call, but each waiting call has a cutoff. A call that has
// not started by its cutoff is shed: it is rejected before its handler runs, so it is safe to retry.
//
// Normally the cutoff is the call's deadline, so a burst that fits within its deadlines loses nothing. Once a queue has
// lost a call, the cutoff moves forward in two ways:
//
//   - It leaves the time that a call needs, which is estimated from the mean and deviation of recent calls.
//   - It shortens the wait by the share of calls that are being lost. A long queue adds no throughput, and would take
//     long to drain when the overload is over. Shortening it any further would keep a fixed number of callers failing
//     after a brief stall, although the queue could serve them all in time.
package overload

import (
	"sync"
	"time"
)

const (
	// memory is how long a queue counts as overloaded after a loss, in addition to the timeout of the lost call. It must
	// span the gaps between the losses of one sender among many.
	memory = 30 * time.Second

	serviceGain = 16 // number of calls over which the service time is averaged
	lossGain    = 64 // number of calls over which losses are averaged
	deviations  = 8  // covers about 99% of the calls of a long-tailed handler

	// A call may always wait for these fractions of its slack and of its timeout. Without a queue, slots would be idle
	// between arrivals.
	minSlackShare   = 3
	minTimeoutShare = 16
)

// Rule is the state of one queue. The zero value is ready to use, and its methods are safe for concurrent use.
type Rule struct {
	mu      sync.Mutex
	waiting int

	mean, deviation time.Duration // of the service time
	measuredAt      time.Time

	overloadedUntil time.Time

	// loss is the share of calls that were lost since the queue was last empty, weighted by their timeouts. The weight
	// keeps callers with short timeouts from shortening the waits of the others.
	loss time.Duration
}

// Observe records the service time of a call that completed without having waited.
func (r *Rule) Observe(took time.Duration, now time.Time) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.observeLocked(took, now)
}

// Mean returns the mean service time of recent calls, or 0 if it is unknown.
func (r *Rule) Mean() time.Duration {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.mean
}

func (r *Rule) observeLocked(took time.Duration, now time.Time) {
	if r.mean == 0 {
		r.mean = took
	}
	r.deviation += ((took - r.mean).Abs() - r.deviation) / serviceGain
	r.mean += (took - r.mean) / serviceGain
	r.measuredAt = now
}

// observeTimeoutLocked records that a call needed more than took. The mean stays as it is, because the handler may hang.
func (r *Rule) observeTimeoutLocked(took time.Duration, now time.Time) {
	r.deviation = max(r.deviation, (took+took/4-r.mean)/deviations)
	r.measuredAt = now
}

func (r *Rule) noteLossLocked(timeout time.Duration, now time.Time) {
	r.loss += (timeout - r.loss) / lossGain
	if until := now.Add(memory + timeout); until.After(r.overloadedUntil) {
		r.overloadedUntil = until
	}
}

// maxWaitLocked returns how long a call may wait. loss is r.loss at the call's arrival.
func (r *Rule) maxWaitLocked(timeout, loss time.Duration, now time.Time) time.Duration {
	// An outdated estimate could shed every call, and would then never be corrected.
	if timeout <= 0 || now.After(r.overloadedUntil) || now.Sub(r.measuredAt)-timeout > memory {
		return timeout
	}
	slack := max(timeout-r.mean, 0)
	reserve := r.mean/16 + deviations*r.deviation
	shortening := time.Duration(float64(slack) * min(float64(loss)/float64(timeout), 1))
	return max(slack-max(reserve, shortening), slack/minSlackShare, timeout/minTimeoutShare)
}
