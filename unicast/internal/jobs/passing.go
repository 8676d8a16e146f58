package jobs

import (
	"slices"
	"time"
)

// This file prevents prefetched stored jobs from starving the tickets that prefetch little or nothing. Free slots
// alternate between such tickets and the stored jobs. Otherwise, a ticket would have to wait for all stored jobs on the
// member.

// A ticket may overtake a waiting job if the job's round-trip time is more than passFactor times the ticket's.
const passFactor = 4

type passing struct {
	wasLast bool // the last free slot went to an overtaking ticket
	// No ticket overtakes before notBefore. This compensates the waiting jobs for the time that a slot was reserved but
	// idle.
	notBefore time.Time
}

// letPassLocked gives a free slot to a ticket instead of w if it is a ticket's turn, and reports whether it did.
func (s *Slots) letPassLocked(w *waiter) bool {
	p := &s.passing
	i := slices.IndexFunc(s.waitList, func(t *Ticket) bool { return t.RTT < w.rtt/passFactor })
	p.wasLast = i >= 0 && !p.wasLast && !time.Now().Before(p.notBefore)
	if p.wasLast {
		s.grantLocked(i, 1, exclusive)
	}
	return p.wasLast
}

// noteIdle suspends overtaking for as long as h has kept a slot idle.
func (p *passing) noteIdle(h *reservation) {
	idle := min(time.Since(h.since), h.limit) // a longer time means that the process was frozen, which delayed all jobs equally
	p.notBefore = time.Now().Add(idle)
}
