package jobs

import (
	"cmp"
	"math"
	"slices"
	"time"
)

// This file determines the order in which admitted jobs start. The jobs of one ticket are sent as separate calls,
// which can be reordered. If the jobs carry their position within the ticket, the member restores their order.

// A waiter is a job that has been admitted but has no slot yet.
type waiter struct {
	granted chan struct{} // closed when the job gets its slot
	rank    uint64        // the lowest rank starts first

	// These fields are set only for a job with a position.
	from     string
	rtt      time.Duration
	defersTo time.Time // until this time, the job lets earlier jobs that are still in transit go first
}

type arrivals struct {
	before   uint64 // base rank: a job's rank is this value plus its position
	complete int    // all positions up to this one have arrived
	arrived  [math.MaxUint8 + 1]bool
}

// note records the arrival of a job. A job with position 0 takes the first missing position.
func (p *arrivals) note(position uint8) {
	p.arrived[cmp.Or(position, uint8(p.complete+1))] = true
	for p.complete < math.MaxUint8 && p.arrived[p.complete+1] {
		p.complete++
	}
}

func (p *arrivals) firstMissing() uint64 { return p.before + uint64(p.complete) + 1 }

// newWaiterLocked returns a waiter with the rank for an arriving job. h is the reservation of its ticket, or nil.
func (s *Slots) newWaiterLocked(from string, h *reservation, position uint8, rtt time.Duration) waiter {
	switch {
	case h == nil:
		s.ranks++
		return waiter{rank: s.ranks}
	case position == 0:
		// A job without a position is ranked in order of arrival.
		return waiter{rank: h.before + uint64(h.complete)}
	}
	return waiter{rank: h.before + uint64(position), from: from, rtt: BoundRTT(rtt), defersTo: time.Now().Add(reorderTime(rtt))}
}

// isNextLocked reports whether a job with a position may start as soon as it arrives. With an exclusive reservation, it
// may overtake the jobs of other senders. h is the reservation of its ticket, or nil.
func (s *Slots) isNextLocked(w *waiter, h *reservation) bool {
	passes := h != nil && h.stage == exclusive
	goesFirst := func(other waiter) bool { return !passes || other.from == w.from }
	return !slices.ContainsFunc(s.prefetched, goesFirst) && !s.defersLocked(w)
}

func (s *Slots) addWaiterLocked(w waiter) {
	at, _ := slices.BinarySearchFunc(s.prefetched, w.rank, func(other waiter, rank uint64) int { return cmp.Compare(other.rank, rank) })
	s.prefetched = slices.Insert(s.prefetched, at, w)
}

func (s *Slots) beginAdmittedLocked() {
	for len(s.prefetched) > 0 && s.freeLocked() > 0 && !s.defersLocked(&s.prefetched[0]) {
		if s.letPassLocked(&s.prefetched[0]) {
			continue
		}
		close(s.prefetched[0].granted)
		s.prefetched = s.prefetched[1:]
		s.running++
		s.lastBegun = time.Now()
	}
}

// defersLocked reports whether w must leave the free slots to earlier jobs that it has overtaken in transit. If so, it
// sets the alarm for the end of that wait. If the wait times out, no other job waits for the missing jobs of that
// ticket.
func (s *Slots) defersLocked(w *waiter) bool {
	free := s.freeLocked()
	if w.defersTo.IsZero() || s.reserved < free {
		// The job has no position, or a slot remains for it even if all reserved jobs arrive.
		return false
	}
	left, passed := time.Until(w.defersTo), 0
	for id, h := range s.reservations {
		switch {
		case id.From != w.from || h.stage != awaited || h.firstMissing() >= w.rank:
			// No job of this ticket has to start before w.
		case left <= 0:
			// The earlier jobs did not arrive in time.
			h.stage = overtaken
		default:
			passed += int(min(uint64(h.slots), w.rank-h.firstMissing()))
		}
	}
	if passed < free {
		return false
	}
	if s.alarm == nil {
		s.alarm = time.AfterFunc(left, s.onAlarm)
	} else {
		s.alarm.Reset(left)
	}
	return true
}

func (s *Slots) onAlarm() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.advanceLocked()
}
