package jobs

import (
	"context"
	"math"
	"slices"
	"time"
)

// TicketID identifies a sender's request for slots.
type TicketID struct {
	From   string
	Number uint32
}

// Ticket is a sender's place in the line of [Slots].
type Ticket struct {
	TicketID
	Group  string
	Want   int
	RTT    time.Duration   // 0: it gets only slots that are free
	Sender context.Context // ends when the sender is known to be gone

	// MayShare says that the sender can use another ticket of its own instead.
	MayShare bool

	// Prompt means that the sender sends its jobs as soon as it has the answer, without recording them first.
	Prompt bool

	granted chan int // receives the number of slots, once
}

// Granted receives the number of slots that are reserved for t, once. It is valid after Enqueue.
func (t *Ticket) Granted() <-chan int { return t.granted }

// reservation is the slots that are reserved for a ticket.
type reservation struct {
	slots   int
	stage   reservationStage
	timer   *time.Timer
	unwatch func() bool
	since   time.Time
	limit   time.Duration // after which it lapses
	arrivals
}

// reservationStage says what the jobs of a hold can count on.
type reservationStage uint8

const (
	exclusive reservationStage = iota // the slots are free, and no other job takes them
	awaited                           // later jobs of their sender wait for them
	overtaken                         // those begin without them
	lapsed                            // others may use the slots; the jobs still get the next ones
)

// Enqueue puts t in line. If its sender stands there already for the same group and t may share,
// Enqueue returns the number of that ticket instead.
func (s *Slots) Enqueue(t *Ticket) (shared uint32) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if t.MayShare {
		for _, other := range s.waitList {
			if other.From == t.From && other.Group == t.Group {
				return other.Number
			}
		}
	}
	t.granted = make(chan int, 1)
	s.waitList = append(s.waitList, t)
	s.advanceLocked()
	return 0
}

// Withdraw takes t out of the line, and returns the slots that it got just before, if any.
func (s *Slots) Withdraw(t *Ticket) int {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.dismissLocked(func(other *Ticket) bool { return other == t })
	s.advanceLocked()
	return <-t.granted
}

// Release takes a ticket out of the line, and frees n of the slots reserved for it.
func (s *Slots) Release(id TicketID, n int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.dismissLocked(func(t *Ticket) bool { return t.TicketID == id })
	s.unreserveLocked(id, n)
	s.advanceLocked()
}

// dismissLocked answers the chosen tickets with no slots. s.mu is held.
func (s *Slots) dismissLocked(chosen func(*Ticket) bool) {
	s.waitList = slices.DeleteFunc(s.waitList, func(t *Ticket) bool {
		if !chosen(t) {
			return false
		}
		t.granted <- 0
		return true
	})
}

// moveBackLocked puts a sender's tickets at the end of the line, so that more tickets give it no more turns. s.mu is held.
func (s *Slots) moveBackLocked(from string) {
	var own []*Ticket
	others := slices.DeleteFunc(s.waitList, func(t *Ticket) bool {
		if t.From == from {
			own = append(own, t)
		}
		return t.From == from
	})
	s.waitList = append(others, own...)
}

// reserveLocked keeps n slots for the jobs of t. s.mu is held.
func (s *Slots) reserveLocked(t *Ticket, n int, stage reservationStage) {
	s.unreserveLocked(t.TicketID, math.MaxInt) // in case the sender repeats a number
	if s.reservations == nil {
		s.reservations = make(map[TicketID]*reservation)
	}
	h := &reservation{slots: n, stage: stage, since: time.Now(), limit: s.reservationTimeoutLocked(t), arrivals: arrivals{before: s.ranks}}
	s.ranks += uint64(n)
	h.timer = time.AfterFunc(h.limit, func() { s.lapse(t.TicketID, h) })
	h.unwatch = context.AfterFunc(t.Sender, func() { s.Release(t.TicketID, n) })
	s.reservations[t.TicketID] = h
	s.countLocked(h, n)
}

// reservationTimeoutLocked returns how long the slots of t stay reserved. Once they have been idle for as long as a job takes, as
// while a large job is in transit, it is cheaper to let the late job wait for another one to finish.
func (s *Slots) reservationTimeoutLocked(t *Ticket) time.Duration {
	if t.Prompt && s.mean > 0 {
		return min(reservationTimeout(t.RTT), 2*BoundRTT(t.RTT)+max(s.mean, minReservation))
	}
	return reservationTimeout(t.RTT)
}

// countLocked adds n slots of h, which may be negative, to the sums. s.mu is held.
func (s *Slots) countLocked(h *reservation, n int) {
	if h.stage != lapsed {
		s.reserved += n
	}
	if h.stage == exclusive {
		s.exclusive += n
		s.passing.noteIdle(h)
	}
}

// lapse lets others use the slots of a hold, so that a thin link or a vanished sender leaves none idle.
// The hold is remembered for TicketLifetime: a large job that arrives late must not have to cross its link again.
func (s *Slots) lapse(id TicketID, h *reservation) {
	s.mu.Lock()
	defer s.mu.Unlock()
	switch {
	case s.reservations[id] != h:
		// The hold was used up, released or replaced while the timer fired.
	case h.stage == lapsed || len(s.reservations) > maxCapacity:
		// The jobs have not come within TicketLifetime either, or too many holds are remembered.
		s.unreserveLocked(id, h.slots)
	default:
		s.countLocked(h, -h.slots)
		h.stage = lapsed
		h.timer.Reset(TicketLifetime)
	}
	s.advanceLocked()
}

// unreserveLocked removes up to n slots from a ticket's hold. s.mu is held.
func (s *Slots) unreserveLocked(id TicketID, n int) {
	h := s.reservations[id]
	if h == nil {
		return
	}
	n = min(n, h.slots)
	h.slots -= n
	s.countLocked(h, -n)
	if h.slots == 0 {
		h.timer.Stop()
		h.unwatch()
		delete(s.reservations, id)
	}
}
