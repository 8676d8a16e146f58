package jobs

import (
	"cmp"
	"math"
	"slices"
	"time"
)

// This file has the order in which admitted jobs begin. The jobs of one ticket travel as separate calls, which pass
// each other. Those that state their place in the ticket are put back in order.

// waiter is a job that is admitted, and has no slot yet.
type waiter struct {
	granted chan struct{} // closed to begin
	rank    uint64        // the lowest begins first

	// Of a job with a place.
	from     string
	rtt      time.Duration
	defersTo time.Time // until when it leaves a free slot to earlier jobs that have not arrived
}

// arrivals records which jobs of a ticket have arrived.
type arrivals struct {
	before   uint64 // the rank of a job is this plus its place
	complete int    // all places up to this one have arrived
	arrived  [math.MaxUint8 + 1]bool
}

// note records an arrival. A job without a place takes the first that is open.
func (p *arrivals) note(position uint8) {
	p.arrived[cmp.Or(position, uint8(p.complete+1))] = true
	for p.complete < math.MaxUint8 && p.arrived[p.complete+1] {
		p.complete++
	}
}

// firstMissing returns the rank of the first job that is still expected.
func (p *arrivals) firstMissing() uint64 { return p.before + uint64(p.complete) + 1 }

// newWaiterLocked ranks a job. h is its ticket's hold, or nil. s.mu is held.
func (s *Slots) newWaiterLocked(from string, h *reservation, position uint8, rtt time.Duration) waiter {
	switch {
	case h == nil:
		// The job came without a reservation, and goes behind all others.
		s.ranks++
		return waiter{rank: s.ranks}
	case position == 0:
		// The job states no place, so its arrival gives it one.
		return waiter{rank: h.before + uint64(h.complete)}
	}
	return waiter{rank: h.before + uint64(position), from: from, rtt: BoundRTT(rtt), defersTo: time.Now().Add(reorderTime(rtt))}
}

// isNextLocked reports whether a job with a place may begin as it arrives. In an exclusive slot, it passes
// the jobs of other senders. h is its ticket's hold, or nil. s.mu is held.
func (s *Slots) isNextLocked(w *waiter, h *reservation) bool {
	passes := h != nil && h.stage == exclusive
	goesFirst := func(other waiter) bool { return !passes || other.from == w.from }
	return !slices.ContainsFunc(s.prefetched, goesFirst) && !s.defersLocked(w)
}

// addWaiterLocked adds w to the admitted jobs. s.mu is held.
func (s *Slots) addWaiterLocked(w waiter) {
	at, _ := slices.BinarySearchFunc(s.prefetched, w.rank, func(other waiter, rank uint64) int { return cmp.Compare(other.rank, rank) })
	s.prefetched = slices.Insert(s.prefetched, at, w)
}

// beginAdmittedLocked gives the free slots to the admitted jobs. s.mu is held.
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

// defersLocked reports whether the free slots are needed for jobs that w has passed on its way. It then sets the alarm for
// the end of that wait. A ticket whose jobs have outlasted one such wait causes no other. s.mu is held.
func (s *Slots) defersLocked(w *waiter) bool {
	free := s.freeLocked()
	if w.defersTo.IsZero() || s.reserved < free {
		// The job has no place, or a slot is left for it even if all reserved jobs arrive.
		return false
	}
	left, passed := time.Until(w.defersTo), 0
	for id, h := range s.reservations {
		switch {
		case id.From != w.from || h.stage != awaited || h.firstMissing() >= w.rank:
			// No job of this ticket must begin before w.
		case left <= 0:
			// The earlier jobs have not come in time.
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
