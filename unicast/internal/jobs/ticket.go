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

// A Ticket is a sender's request for slots, queued in the waiting list of [Slots].
type Ticket struct {
	TicketID
	Group  string
	Want   int
	RTT    time.Duration   // 0 disables prefetching, so that only free slots are granted
	Sender context.Context // done when the sender is known to be gone

	// MayShare allows Enqueue to refer the sender to another of its tickets instead of queuing this one.
	MayShare bool

	// Prompt indicates that the sender sends its jobs as soon as slots are granted, without persisting them first.
	Prompt bool

	granted chan int // receives the number of slots, once
}

// Granted returns a channel that receives, once, the number of slots reserved for t. It is valid after Enqueue.
func (t *Ticket) Granted() <-chan int { return t.granted }

// A reservation holds the slots that were granted to a ticket until its jobs arrive.
type reservation struct {
	slots   int
	stage   reservationStage
	timer   *time.Timer
	unwatch func() bool
	since   time.Time
	limit   time.Duration // the reservation lapses after this time
	arrivals
}

// A reservationStage specifies what a reservation guarantees to its jobs.
type reservationStage uint8

const (
	exclusive reservationStage = iota // the slots are free, and no other job may take them
	awaited                           // later jobs from the same sender wait for the reserved jobs
	overtaken                         // later jobs have stopped waiting for the reserved jobs
	lapsed                            // other jobs may use the slots, but the reserved jobs are still admitted
)

// Enqueue adds t to the waiting list. If t.MayShare is set and the sender already has a ticket there for the same
// group, Enqueue returns the number of that ticket instead.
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

// Withdraw removes t from the waiting list. If slots were granted to t concurrently, it returns their number.
func (s *Slots) Withdraw(t *Ticket) int {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.dismissLocked(func(other *Ticket) bool { return other == t })
	s.advanceLocked()
	return <-t.granted
}

// Release removes a ticket from the waiting list, and frees n of the slots reserved for it.
func (s *Slots) Release(id TicketID, n int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.dismissLocked(func(t *Ticket) bool { return t.TicketID == id })
	s.unreserveLocked(id, n)
	s.advanceLocked()
}

func (s *Slots) dismissLocked(chosen func(*Ticket) bool) {
	s.waitList = slices.DeleteFunc(s.waitList, func(t *Ticket) bool {
		if !chosen(t) {
			return false
		}
		t.granted <- 0
		return true
	})
}

// moveBackLocked moves all of a sender's tickets to the end of the waiting list, so that having more tickets does not
// increase its share.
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

func (s *Slots) reserveLocked(t *Ticket, n int, stage reservationStage) {
	s.unreserveLocked(t.TicketID, math.MaxInt) // in case the sender reuses a ticket number
	if s.reservations == nil {
		s.reservations = make(map[TicketID]*reservation)
	}
	h := &reservation{slots: n, stage: stage, since: time.Now(), limit: s.reservationTimeoutLocked(t), before: s.ranks}
	s.ranks += uint64(n)
	h.timer = time.AfterFunc(h.limit, func() { s.lapse(t.TicketID, h) })
	h.unwatch = context.AfterFunc(t.Sender, func() { s.Release(t.TicketID, n) })
	s.reservations[t.TicketID] = h
	s.countLocked(h, n)
}

// reservationTimeoutLocked returns how long the slots of t stay reserved. For a Prompt ticket, the limit is about
// two round trips plus the duration of a typical job. After that, it is cheaper to run another job and make the late
// one wait.
func (s *Slots) reservationTimeoutLocked(t *Ticket) time.Duration {
	if t.Prompt && s.mean > 0 {
		return min(reservationTimeout(t.RTT), 2*BoundRTT(t.RTT)+max(s.mean, minReservation))
	}
	return reservationTimeout(t.RTT)
}

func (s *Slots) countLocked(h *reservation, n int) {
	if h.stage != lapsed {
		s.reserved += n
	}
	if h.stage == exclusive {
		s.exclusive += n
		s.passing.noteIdle(h)
	}
}

// lapse lets other jobs use the slots of an expired reservation, so that a slow link or a vanished sender does not
// leave them idle. The reservation is remembered for TicketLifetime, so that a job that arrives late is still admitted.
func (s *Slots) lapse(id TicketID, h *reservation) {
	s.mu.Lock()
	defer s.mu.Unlock()
	switch {
	case s.reservations[id] != h:
		// The reservation was used up, released or replaced while the timer was firing.
	case h.stage == lapsed || len(s.reservations) > maxCapacity:
		// The reservation has now been remembered for TicketLifetime, or there are too many to remember.
		s.unreserveLocked(id, h.slots)
	default:
		s.countLocked(h, -h.slots)
		h.stage = lapsed
		h.timer.Reset(TicketLifetime)
	}
	s.advanceLocked()
}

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
