package jobs

import (
	"slices"
	"time"
)

// A ticket that asks little or nothing ahead would get a slot only when all stored jobs that wait at the member are
// done, and then just one. So such tickets take turns with those jobs.

// passFactor is by how much the round trip of a ticket must be below that of a waiting job, to pass it.
const passFactor = 4

// passing is the state of those turns.
type passing struct {
	wasLast   bool      // the last free slot went to such a ticket
	notBefore time.Time // the waiting jobs get as much time as an exclusive slot was idle
}

// letPassLocked gives a free slot to a ticket in place of w, if it is the turn of one. s.mu is held.
func (s *Slots) letPassLocked(w *waiter) bool {
	p := &s.passing
	i := slices.IndexFunc(s.waitList, func(t *Ticket) bool { return t.RTT < w.rtt/passFactor })
	p.wasLast = i >= 0 && !p.wasLast && !time.Now().Before(p.notBefore)
	if p.wasLast {
		s.grantLocked(i, 1, exclusive)
	}
	return p.wasLast
}

// noteIdle records that h has kept a slot from the waiting jobs.
func (p *passing) noteIdle(h *reservation) {
	idle := min(time.Since(h.since), h.limit) // beyond that the process was frozen, and no job has lost its turn
	p.notBefore = time.Now().Add(idle)
}
