// Package overload decides how long a call may wait in a queue. Every queue of sends and requests uses it.
//
// An overloaded FIFO queue grows until each call starts just before its deadline, and then no call finishes. Parley's
// queues stay FIFO, which keeps every ordering and starves no call, but each waiting call has a cutoff. A call that has
// not started by its cutoff is shed: it is rejected before its handler runs, so it is safe to retry.
//
// The cutoff depends on recent losses, which are calls that were shed, or that timed out after queueing:
//
//   - Normally it is the call's deadline.
//   - If the queue has recently lost a call with a similar timeout, the cutoff leaves the time that even a fast call
//     needs. A burst that fits within its deadlines still loses nothing.
//   - If the losses continue and fresher calls are waiting for the slot, the cutoff leaves the time that a slow call
//     needs. The wait also shrinks by the share of calls that are being lost, because a long queue adds no throughput
//     and takes long to drain. Shrinking it further would keep a fixed number of callers failing after a brief stall.
package overload

import (
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"time"
)

const (
	// retention is how long a loss or an estimate stays relevant, in addition to a call's timeout. It must span the
	// gaps between the losses of one sender among many.
	retention = 30 * time.Second

	ongoingTimeouts = 5  // losses are ongoing until there has been none for this many timeouts
	lossGain        = 64 // number of calls over which losses are averaged

	// If calls average less than fastCall, only one in fastSampling is measured, because measuring every call would
	// slow the fastest handlers by several percent.
	fastCall     = time.Millisecond
	fastSampling = 16

	// A call may always wait for 1/minSlackShare of its slack (its timeout minus the mean service time), and for
	// 1/minTimeoutShare of its timeout. Otherwise slots would be idle between arrivals.
	minSlackShare   = 3
	minTimeoutShare = 16
)

// Rule holds the load statistics of one queue, and computes its cutoffs. The zero value is ready to use, and its
// methods are safe for concurrent use. A queue that serves a single topic passes "" as the topic.
type Rule struct {
	isFast atomic.Bool // calls take less than fastCall on average

	mu      sync.Mutex
	service estimates

	waiting  int
	epoch    time.Time     // when a call last arrived at an empty queue
	arrivals time.Duration // sum of the waiting calls' arrival times, relative to epoch

	lostAt      time.Time
	lostTimeout time.Duration // timeout of the call that was lost at lostAt

	// loss estimates the fraction of lost calls, multiplied by their timeout. It is a moving average since epoch, in
	// which a lost call counts as its timeout and a started call as 0. Calls with short timeouts thus have little
	// weight.
	loss time.Duration

	lateStartAt time.Time // when a call last timed out because it started too late; see ObserveTimeout
}

// WantsSample reports whether the caller should measure a call and pass it to Observe.
func (r *Rule) WantsSample() bool { return !r.isFast.Load() || rand.N(fastSampling) == 0 }

func (r *Rule) Observe(topic string, start time.Time, took time.Duration) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.service.add(topic, took, start)
	r.isFast.Store(r.service.overall.mean < fastCall)
}

// Usual returns the time within which most calls on topic complete, or 0 if it is unknown.
func (r *Rule) Usual(topic string) time.Duration {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.usualLocked(topic)
}

func (r *Rule) usualLocked(topic string) time.Duration { return r.service.of(topic).plus(2) }

// ObserveTimeout records that a call which had queued at its sender timed out after running for took.
func (r *Rule) ObserveTimeout(topic string, took time.Duration, now time.Time) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if took < r.usualLocked(topic) {
		r.lateStartAt = now
	}
}

// IsTooLate reports whether to shed a call that has queued at its sender, because the time left until its deadline is
// less than the usual service time. It sheds only if a call has recently started too late. The receiver makes this
// check because a sender with few calls is slow to detect overload.
func (r *Rule) IsTooLate(topic string, left time.Duration, now time.Time) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	usual := r.usualLocked(topic)
	return left < usual && now.Sub(r.lateStartAt) < retention+ongoingTimeouts*usual
}

func (r *Rule) noteLossLocked(timeout time.Duration, now time.Time) {
	r.loss += (timeout - r.loss) / lossGain
	// The losses of a caller with a short timeout must neither prolong nor hide those of other callers.
	if timeout >= r.lostTimeout*3/4 || now.Sub(r.lostAt) > r.lostTimeout {
		r.lostAt, r.lostTimeout = now, timeout
	}
}

// maxWaitLocked returns how long w may wait. contested applies if newer calls are also waiting, and alone otherwise.
func (r *Rule) maxWaitLocked(w *Wait, now time.Time) (contested, alone time.Duration) {
	e, timeout, sinceLoss := r.service.of(w.topic), w.timeout, now.Sub(r.lostAt)
	switch {
	case timeout/2 > r.lostTimeout || sinceLoss > retention+timeout:
		return timeout, timeout
	case e.mean >= timeout || now.Sub(e.measuredAt)-e.mean > retention+timeout:
		// Ignore an estimate that is outdated or exceeds the timeout. It could shed every call, and would then never be
		// corrected.
		return timeout, timeout
	}
	slack := timeout - e.mean
	least := max(slack/minSlackShare, timeout/minTimeoutShare)
	alone = max(timeout-e.plus(-deviations/2), least)
	if sinceLoss/ongoingTimeouts > timeout {
		return alone, alone
	}
	lostShare := min(float64(w.loss)/float64(timeout), 1)
	return max(min(timeout-e.plus(deviations), time.Duration(float64(slack)*(1-lostShare))), least), alone
}

// leadLocked returns how much earlier w arrived than the average waiting call. That is near 0 in a burst, and half of
// the oldest call's wait under a steady load.
func (r *Rule) leadLocked(w *Wait) time.Duration {
	n := time.Duration(r.waiting)
	return (r.arrivals - n*w.arrived.Sub(r.epoch)) / n // overflows cancel out
}
