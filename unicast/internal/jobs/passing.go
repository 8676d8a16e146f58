package jobs

import (
	"slices"
	"time"
)

// This file prevents prefetched stored jobs from starving the tickets that prefetch little or nothing. Such a ticket
// would otherwise get a single slot only after all stored jobs waiting on the member had finished, so it alternates
// with those jobs instead.

// passFactor is how many times shorter a ticket's round trip must be than that of a waiting job for the ticket to
// overtake the job.
const passFactor = 4

// passing holds the state for alternating between tickets and prefetched jobs.
type passing struct {
	wasLast   bool      // the last free slot went to an overtaking ticket
	notBefore time.Time // no ticket overtakes before this time, which compensates the waiting jobs for an idle exclusive slot
}

// letPassLocked gives a free slot to a ticket instead of w if it is a ticket's turn, and reports whether it did. s.mu
// is held.
func (s *Slots) letPassLocked(w *waiter) bool {
	p := &s.passing
	i := slices.IndexFunc(s.waitList, func(t *Ticket) bool { return t.RTT < w.rtt/passFactor })
	p.wasLast = i >= 0 && !p.wasLast && !time.Now().Before(p.notBefore)
	if p.wasLast {
		s.grantLocked(i, 1, exclusive)
	}
	return p.wasLast
}

// noteIdle records how long h has withheld a slot from the waiting jobs.
func (p *passing) noteIdle(h *reservation) {
	idle := min(time.Since(h.since), h.limit) // a longer time means that the process was frozen, which delayed all jobs equally
	p.notBefore = time.Now().Add(idle)
}
