// Package slots limits the calls in flight to one node, in a way that keeps calls to one slow handler from blocking
// calls to others.
//
// A [Pool] has common slots, all of which a single topic may take. Calls on other topics then use spare slots, of
// which each topic gets only a share. Calls with a spare slot use a different connection, because a receiver limits
// each connection separately. All further calls wait on the sender, where a timeout has the outcome NotDelivered.
package slots

import (
	"container/list"
	"sync"
	"sync/atomic"
	"time"

	"github.com/parley-mesh/parley/internal/limit/overload"
)

// Config holds the limits that a receiver applies to one connection.
type Config struct {
	Calls, Bytes int

	// Elastic allows more than Calls slots. It enables the window for high-latency links, extra slots (see ExtraFactor)
	// and spare slots.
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

	// Deadline is the caller's deadline. If it is zero, the call is never shed and gets no extra slot.
	Deadline time.Time
}

// A Pool holds the slots for one class of traffic to one node. It is safe for concurrent use once Config is set.
type Pool struct {
	Config

	taken atomic.Int64 // a copy of common.calls that can be read without mu

	mu            sync.Mutex
	common, spare load
	topics        topics
	waiting       list.List // the *topic values that have waiting calls, served round-robin
	window        window
	backoff       backoff
}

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
)

// A Slot allows one call to be in flight. The zero value is not held.
type Slot struct {
	pool  *Pool
	topic *topic
	size  int
	kind  kind
	wait  *overload.Wait // nil unless the call has waited or uses an extra slot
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
	p.mu.Lock()
	defer p.mu.Unlock()
	p.countLocked(s, -1)
	if s.wait != nil {
		share, timedOut := s.wait.Finish(time.Now())
		p.backoff.record(share, timedOut, p.Calls)
	} else if 2*p.common.calls < p.Calls {
		p.backoff.expire()
	}
	// While few slots are taken, the reply rate reflects the callers and not the link, so do not measure it.
	if s.kind == common && 2*p.common.calls >= p.Calls {
		p.window.answered++
	}
	if p.waiting.Len() > 0 {
		p.grantLocked(s)
	}
	s.kind = none
}

func (p *Pool) Taken() int { return int(p.taken.Load()) }

// TryTake returns a common slot if one is available without waiting, and otherwise the zero Slot.
func (p *Pool) TryTake(need Need) Slot {
	p.mu.Lock()
	defer p.mu.Unlock()
	t := p.topics.get(need.Topic)
	if p.waiting.Len() > 0 || p.kindForLocked(t, &need) != common {
		return Slot{}
	}
	return p.takeLocked(t, &need, common)
}

func (p *Pool) kindForLocked(t *topic, need *Need) kind {
	switch {
	case p.hasCommonLocked(need) && !p.isCloggedLocked(t, need):
		return common
	case p.hasSpareLocked(t, need):
		return spare
	}
	return none
}

func (p *Pool) hasCommonLocked(need *Need) bool {
	return p.common.calls < p.Calls || p.Elastic && (p.common.calls < p.window.slots(need, p.Bytes) || p.hasExtraLocked(need))
}

func (p *Pool) hasExtraLocked(need *Need) bool {
	return !need.Deadline.IsZero() && p.common.admits(need.Size, p.backoff.slots(p.Calls), p.Bytes/2)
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
		t.family.admits(need.Size, p.Calls/2, p.Bytes/2) &&
		p.spare.admits(need.Size, p.Calls, p.Bytes)
}

func (p *Pool) takeLocked(t *topic, need *Need, k kind) Slot {
	s := Slot{pool: p, topic: t, size: need.Size, kind: k}
	if k == common && p.common.calls >= p.Calls && !need.Deadline.IsZero() {
		s.wait = t.rule.Bypass(time.Now(), need.Deadline)
	}
	p.countLocked(&s, 1)
	return s
}

// countLocked adds s to the loads if calls is 1, and removes it if calls is -1.
func (p *Pool) countLocked(s *Slot, calls int) {
	t := s.topic
	t.all.add(calls, s.size)
	if s.kind == spare {
		t.family.add(calls, s.size)
		p.spare.add(calls, s.size)
		return
	}
	t.common.add(calls, s.size)
	p.common.add(calls, s.size)
	p.taken.Store(int64(p.common.calls))
}
