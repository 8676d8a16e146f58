package slots

import (
	"cmp"
	"math"
	"time"
)

const (
	// A call's slack is its timeout minus the time that it needs without a queue. A call is late if it loses more than
	// lateShare of its slack after it was sent, and prompt if it loses less than promptShare.
	lateShare   = 0.3
	promptShare = 0.1

	roundsPerTimeout = 16
	normalGain       = 64 // number of prompt or timed-out calls over which the normal time is forgotten
	noiseShare       = 8  // times that differ by less than 1/noiseShare count as equal
	noiseCalls       = 12 // by how many calls the load of one sender among many varies by chance
	aloneTimeouts    = 3  // timeouts for which single calls must be late to count as normal
	overtakenShare   = 4  // a call that overtakes 1/overtakenShare of those ahead of it has not waited behind them
	hangAfter        = 3  // consecutive timeouts that suggest a backlog or a hung receiver
)

// A limit bounds the calls in flight so that a backlog forms on the sender, where calls can be shed, and not in a
// socket or inside a handler.
//
// The limit applies only once there is evidence of a backlog: even the quickest calls are late and getting later, or
// calls only time out. It then admits as many calls as the receiver answers before a call would be late. Every answer
// measures that rate, as the number of answers that arrived while its call was in flight divided by the time that it
// took. The limit is thus a rate and not a count, and a call with a longer timeout may join a longer backlog.
//
// The zero value admits every call.
type limit struct {
	rate  float64   // answers per second: the highest measurement of this round and the last
	until time.Time // when the limit lapses unless it is needed again; zero if it does not apply

	// upTo exempts calls with a longer timeout, because calls that time out say nothing about those with far more time.
	upTo time.Duration

	fastest time.Duration // time of the quickest calls without a queue; 0 if unknown
	normal  time.Duration // time of the slowest calls without a queue
	needed  time.Duration // the least time that a call needs at present, including any queue

	// former is the value of fastest before it was raised on evidence that other senders' backlog could also explain. It
	// is 0 if there is no such doubt.
	former time.Duration

	round   round
	plateau sample // the quickest call of the first late round with the present delay; zero if calls are not late

	lateAt     time.Time // when a late call was last answered
	promptSent time.Time // the latest time at which a prompt call was sent
	crowdedAt  time.Time // when the quickest call of a round was last in time, or not alone
	answers    int       // total; may wrap around
	finished   int       // all calls that have released their slot; may wrap around
	timeouts   int       // calls that have timed out with no answer since they were sent
}

// A mark is the state of a limit when a call takes its slot.
type mark struct {
	inFlight          int // including the call
	answers, finished int
}

func (l *limit) mark(inFlight int) mark { return mark{inFlight, l.answers, l.finished} }

// A sample describes a call that was sent and has finished.
type sample struct {
	mark
	sent          time.Time
	took, timeout time.Duration
	isAnswered    bool // otherwise the call has timed out
	isBacklogged  bool // see Slot.IsBacklogged

	// served counts the answers that arrived during the call, including its own. Unlike inFlight, it omits the calls
	// ahead that the receiver has dropped.
	served int
}

func (s *sample) end() time.Time { return s.sent.Add(s.took) }

// A round holds the answers of a short period, so that one slow call does not change the limit.
type round struct {
	begun    time.Time
	quickest sample
	rate     float64 // the highest that a call has measured
}

// plusSlack returns base plus a share of the slack that timeout leaves.
func plusSlack(base, timeout time.Duration, share float64) time.Duration {
	return base + time.Duration(share*float64(max(timeout-base, 0)))
}

func (l *limit) lateAfter(timeout time.Duration) time.Duration {
	return plusSlack(l.normal, timeout, lateShare)
}

func (l *limit) applies() bool { return !l.until.IsZero() }

// apply makes the limit apply for two more timeouts.
func (l *limit) apply(now time.Time, timeout time.Duration) {
	if until := now.Add(2 * timeout); until.After(l.until) {
		l.until = until
	}
}

// admits reports whether a call with the given timeout may join inFlight others.
func (l *limit) admits(inFlight int, timeout time.Duration, now time.Time) bool {
	if now.After(l.until) {
		l.until, l.upTo = time.Time{}, 0
		return true
	}
	if inFlight == 0 || timeout > l.upTo || float64(inFlight) < l.rate*l.lateAfter(timeout).Seconds() {
		return true
	}
	l.apply(now, timeout)
	return false
}

// isHopeless reports whether a waiting call has too little time left to be answered. A call that has hardly waited is
// never hopeless, because only such a call can show that the receiver has recovered or has become slower.
func (l *limit) isHopeless(left, timeout time.Duration) bool {
	return l.applies() && left < min(l.needed, timeout-timeout/roundsPerTimeout)
}

func (l *limit) record(s *sample) {
	if s.isAnswered {
		l.recordAnswer(s)
	} else {
		l.recordTimeout(s)
	}
}

func (l *limit) recordAnswer(s *sample) {
	l.answers++
	s.served = l.answers - s.answers
	l.timeouts, l.needed = 0, min(l.needed, s.took)
	if s.took > s.timeout {
		// The timeout was extended because a transfer was making progress, so a backlog does not fail these calls.
		l.until, l.upTo, l.plateau = time.Time{}, 0, sample{}
		return
	}
	if l.fastest == 0 || s.took < l.fastest {
		l.fastest = s.took
		l.normal = max(l.normal, s.took)
	}
	if s.took > l.normal && l.promptSent.After(s.sent) {
		// A later call has found no queue, so this call is slow by nature.
		l.normal = s.took
	}
	isPrompt := s.took <= plusSlack(l.fastest, s.timeout, promptShare) || l.hasOvertaken(s)
	if isPrompt {
		if s.sent.After(l.promptSent) {
			l.promptSent = s.sent
		}
		l.forgetNormal()
	}
	if isPrompt && s.served > 2*noiseCalls {
		l.former = 0 // many calls take no longer than one, so other senders do not cause the delay
	}
	if isPrompt && !l.applies() {
		// Nearly all calls end here: there is no backlog, and so no need to measure the rate.
		l.round.quickest.took, l.plateau.took = 0, 0
		return
	}
	l.measureRate(s, isPrompt)
}

// hasOvertaken reports whether a call has finished before many of those that were sent earlier. In a queue, it could
// overtake only the few that are being served. A handler whose time varies therefore does not look like a queue.
func (l *limit) hasOvertaken(s *sample) bool {
	overtaken := s.inFlight - (l.finished - s.finished)
	return overtaken*overtakenShare >= s.inFlight
}

func (l *limit) measureRate(s *sample, isPrompt bool) {
	rate, now := float64(s.served)/s.took.Seconds(), s.end()
	switch {
	case s.took > l.lateAfter(s.timeout):
		// Admit at least one call fewer. Otherwise rounding could hold the limit at a value that is too low for a
		// handler that has become slower, and finishRound would never see the difference in load.
		rate = float64(s.served-1) / s.took.Seconds()
		l.lateAt = now
	case isPrompt && now.Sub(l.lateAt) > 2*s.timeout:
		// Without a queue, the rate reflects the callers and not the receiver, so let the calls in flight double.
		// Soon after a late call, the receiver is probably near its capacity, and that would overshoot.
		rate = max(rate, 2*float64(s.inFlight)/l.lateAfter(s.timeout).Seconds())
	}
	l.rate = max(l.rate, rate)

	r := &l.round
	r.rate = max(r.rate, rate)
	if r.quickest.took == 0 || s.took < r.quickest.took {
		r.quickest = *s
	}
	if now.Sub(r.begun) >= s.timeout/roundsPerTimeout {
		l.finishRound(now)
	}
}

func (l *limit) forgetNormal() { l.normal -= (l.normal - l.fastest) / normalGain }

func (l *limit) finishRound(now time.Time) {
	quickest := l.round.quickest
	l.rate, l.needed = l.round.rate, quickest.took
	l.round = round{begun: now}
	before, isLate := l.plateau, quickest.took > l.lateAfter(quickest.timeout)
	if !isLate || quickest.inFlight > 1 || before.took == 0 {
		l.crowdedAt = now
	}
	switch {
	case !isLate:
		l.plateau = sample{}
	case now.Sub(l.crowdedAt) > aloneTimeouts*quickest.timeout:
		// The delay persists although no call of this sender is ahead. Other senders' calls may be.
		l.former = cmp.Or(l.former, l.fastest)
		l.fastest, l.normal = quickest.took, quickest.took
	case (quickest.took - before.took).Abs() > before.took/noiseShare:
		l.plateau = quickest
		if before.took > 0 && quickest.took > before.took {
			l.upTo = math.MaxInt64
			l.apply(now, quickest.timeout) // a backlog is growing
		}
	case max(quickest.served, before.served) >= 2*min(quickest.served, before.served)+noiseCalls:
		// The delay does not depend on the load, so the handler or the link has become slower.
		l.fastest, l.normal, l.former = quickest.took, quickest.took, 0
	}
}

func (l *limit) recordTimeout(s *sample) {
	if s.isBacklogged {
		l.normal, l.upTo = l.fastest, math.MaxInt64
		l.apply(s.end(), s.timeout)
	}
	if s.took <= l.normal {
		return // the call had too little time
	}
	if l.former > 0 {
		// Otherwise, senders that share a backlog would raise each other's tolerance until all calls time out.
		l.fastest = min(l.fastest, l.former)
		l.normal, l.former = l.fastest, 0
	}
	if l.answers != s.answers {
		return // other calls are being answered
	}
	l.timeouts++
	if l.timeouts < hangAfter {
		return
	}
	l.forgetNormal()
	l.needed, l.plateau = s.timeout, sample{}
	// The true rate is unknown, but lower than would have let this call finish.
	rate := float64(s.inFlight) / s.timeout.Seconds() / 2
	if !l.applies() || rate < l.rate {
		l.rate = rate
	}
	l.upTo = max(l.upTo, 2*s.timeout)
	l.apply(s.end(), s.timeout)
}
