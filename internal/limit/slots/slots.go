// Package slots limits the calls in flight to one node, in a way that keeps calls to one slow handler from blocking
// calls to others.
//
// Calls with a deadline are subject to a limit that follows their delay; see limit.go. Each topic has one, which finds
// a queue inside its handler. Each connection has another, which finds a queue that many topics share.
//
// The receiver's capacity for a connection is a fixed ceiling. A [Pool] represents it as common slots, all of which a
// single topic may take. Calls on other topics then use spare slots, of which each topic gets only a share. Calls with a
// spare slot use a different connection.
//
// All further calls wait on the sender, where a timeout has the outcome NotDelivered.
package slots

import (
	"cmp"
	"container/list"
	"sync"
	"sync/atomic"
	"time"

	"github.com/parley-mesh/parley/internal/limit/overload"
)

// Config holds the limits that a receiver applies to one connection.
type Config struct {
	Calls, Bytes int

	// Elastic makes the number of slots adapt. It enables the limits that follow the delay, the window for high-latency
	// links, extra slots (see ExtraFactor) and spare slots.
	Elastic bool
}

// Path describes the connection to the receiver. A Pool calls its methods with its lock held.
type Path interface {
	// FarRoundTrip returns the round-trip time of a high-latency link that the window should fill, or 0.
	FarRoundTrip() time.Duration
}

type Need struct {
	Path  Path
	Topic string
	Size  int
	Bulk  bool // the call shares its connection with large calls

	// Deadline is the caller's deadline. If it is zero, the call is never shed, gets no extra slot, and is exempt
	// from the limits that follow the delay.
	Deadline time.Time

	timeout time.Duration // time from the call's arrival until Deadline; set only if the call has waited
}

// A Pool holds the slots for one class of traffic to one node. It is safe for concurrent use once Config is set.
type Pool struct {
	Config

	taken atomic.Int64 // a copy of common.calls that can be read without mu

	mu            sync.Mutex
	common, spare load
	topics        topics
	waiting       list.List // the *topic values that have waiting calls, served round-robin
	rule          overload.Rule
	window        window
	main, bulk    connection
	probes        int
}

// connection counts the common slots whose calls share one connection.
type connection struct {
	calls int
	limit limit
}

// maxProbes is the number of calls that may exceed the limit of their connection; see mayProbeLocked.
const maxProbes = 2

type load struct{ calls, bytes int }

func (l *load) add(calls, size int) {
	l.calls += calls
	l.bytes += calls * size
}

// The first call may have any size.
func (l load) admits(size, maxCalls, maxBytes int) bool {
	return l.calls == 0 || l.calls < maxCalls && l.bytes+size <= maxBytes
}

type kind uint8

const (
	none kind = iota
	common
	spare
	probe // a common slot beyond the limit of its connection
)

// A Slot allows one call to be in flight. The zero value is not held.
type Slot struct {
	// The holder sets these fields before Release, so that the limits can follow the delay.
	Sent         time.Time // when the call was handed to its connection; zero if it never was
	IsAnswered   bool      // the handler has returned its result in time
	IsBacklogged bool      // the call has timed out, and the holder knows that a backlog is the cause

	pool  *Pool
	topic *topic
	need  Need
	kind  kind
	wait  *overload.Wait // nil unless the call has waited

	onTopic, onConnection mark
}

func (s *Slot) IsHeld() bool { return s.kind != none }

// IsSpare reports whether the call must use the spare connection.
func (s *Slot) IsSpare() bool { return s.kind == spare }

// Release frees s, if it is held, and admits waiting calls.
func (s *Slot) Release() {
	if !s.IsHeld() {
		return
	}
	p := s.pool
	var took time.Duration
	if p.followsDelay(&s.need) && !s.Sent.IsZero() {
		took = max(time.Since(s.Sent), 1)
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	p.countLocked(s, -1)
	s.topic.limit.finished++
	if s.kind != spare {
		p.connectionOf(&s.need).limit.finished++
	}
	if s.wait != nil {
		s.wait.Finish(time.Now())
	}
	if took > 0 {
		p.recordLocked(s, took)
	}
	// While few slots are taken, the reply rate reflects the callers and not the link, so do not measure it.
	if s.kind != spare && 2*p.common.calls >= p.Calls {
		p.window.answered++
	}
	if p.waiting.Len() > 0 {
		p.grantLocked(s)
	}
	s.kind = none
}

func (p *Pool) Taken() int { return int(p.taken.Load()) }

func (p *Pool) followsDelay(need *Need) bool { return p.Elastic && !need.Deadline.IsZero() }

func (p *Pool) connectionOf(need *Need) *connection {
	if need.Bulk {
		return &p.bulk
	}
	return &p.main
}

// recordLocked reports a finished call to the limits of its topic and its connection.
func (p *Pool) recordLocked(s *Slot, took time.Duration) {
	t, c := s.topic, p.connectionOf(&s.need)
	left := s.need.Deadline.Sub(s.Sent)
	if !s.IsAnswered && took < left {
		return // a rejection or a cancellation does not measure the delay
	}
	if s.IsAnswered && s.wait == nil && p.waiting.Len() > 0 {
		p.rule.Observe(t.name, s.Sent, took) // the first calls to wait need an estimate
	}
	call := sample{mark: s.onTopic, sent: s.Sent, took: took, timeout: cmp.Or(s.need.timeout, left), isAnswered: s.IsAnswered, isBacklogged: s.IsBacklogged}
	t.limit.record(&call)
	if s.kind != spare {
		call.mark = s.onConnection
		c.limit.record(&call)
	}
}

func (p *Pool) kindForLocked(t *topic, need *Need) kind {
	switch {
	case !p.isWithinLocked(&t.limit, t.all.calls, need):
		return none
	case !p.hasCommonLocked(need) || p.isCloggedLocked(t, need):
		if p.hasSpareLocked(t, need) {
			return spare
		}
	case p.fitsConnectionLocked(need):
		return common
	case p.mayProbeLocked(t):
		return probe
	}
	return none
}

func (p *Pool) isWithinLocked(l *limit, inFlight int, need *Need) bool {
	if !l.applies() || !p.followsDelay(need) {
		return true
	}
	now := time.Now()
	return l.admits(inFlight, cmp.Or(need.timeout, need.Deadline.Sub(now)), now)
}

func (p *Pool) fitsConnectionLocked(need *Need) bool {
	c := p.connectionOf(need)
	return p.isWithinLocked(&c.limit, c.calls, need)
}

// mayProbeLocked reports whether a call may exceed the limit of its connection, to find out whether the delay is
// confined to the handlers of other topics. If so, its prompt answer raises the limit.
func (p *Pool) mayProbeLocked(t *topic) bool {
	most := maxProbes
	if t.limit.applies() || t.limit.timeouts > 0 {
		most-- // a topic that may be hung leaves a probe for the others
	}
	return t.all.calls == 0 && t.family.probes == 0 && p.probes < most
}

func (p *Pool) hasCommonLocked(need *Need) bool {
	return p.common.calls < p.Calls || p.Elastic && (p.common.calls < p.window.slots(need, p.Bytes) || p.hasExtraLocked(need))
}

func (p *Pool) hasExtraLocked(need *Need) bool {
	return !need.Deadline.IsZero() && p.common.admits(need.Size, ExtraFactor*p.Calls, p.Bytes/2)
}

// isCloggedLocked reports whether calls on other topics may have used up the receiver's memory for the connection, so
// that the receiver would not read this call. It compares with half the limit, because the receiver's buffers can be
// twice the size of the calls.
func (p *Pool) isCloggedLocked(t *topic, need *Need) bool {
	others := p.common.bytes - t.common.bytes
	return p.Elastic && need.Bulk && others > 0 && others+need.Size > p.Bytes/2
}

// hasSpareLocked reports whether a call may take a spare slot. Each topic and each family of topics is limited to a
// share. A topic's common slots count toward its share, so a topic that has exhausted them gets no spare ones.
func (p *Pool) hasSpareLocked(t *topic, need *Need) bool {
	return p.Elastic &&
		t.all.admits(need.Size, p.Calls/8, p.Bytes/4) &&
		t.family.spare.admits(need.Size, p.Calls/2, p.Bytes/2) &&
		p.spare.admits(need.Size, p.Calls, p.Bytes)
}

// takeLocked makes s, whose topic and need are set, a held slot of kind k.
func (p *Pool) takeLocked(s *Slot, k kind) {
	s.kind = k
	p.countLocked(s, 1)
	t, c := s.topic, p.connectionOf(&s.need)
	s.onTopic, s.onConnection = t.limit.mark(t.all.calls), c.limit.mark(c.calls)
}

// countLocked adds s to the loads if calls is 1, and removes it if calls is -1.
func (p *Pool) countLocked(s *Slot, calls int) {
	t, size := s.topic, s.need.Size
	t.all.add(calls, size)
	if s.kind == spare {
		t.family.spare.add(calls, size)
		p.spare.add(calls, size)
		return
	}
	if s.kind == probe {
		t.family.probes += calls
		p.probes += calls
	}
	t.common.add(calls, size)
	p.common.add(calls, size)
	p.connectionOf(&s.need).calls += calls
	p.taken.Store(int64(p.common.calls))
}
