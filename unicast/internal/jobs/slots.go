package jobs

import (
	"slices"
	"sync"
	"time"

	"github.com/parley-mesh/parley/internal/limit/overload"
)

const (
	maxCapacity       = 1024   // jobs that a member admits beyond its slots
	unlimitedCapacity = 60_000 // the room of a member without a limit
)

// Slots bounds how many handlers a member runs at once, and decides whose turn is next.
// The zero value has no slots. Methods may be called concurrently.
type Slots struct {
	mu           sync.Mutex
	size         int
	running      int
	reserved     int // sum of the holds that have not lapsed
	exclusive    int // of these, those in the stage exclusive
	reservations map[TicketID]*reservation
	prefetched   []waiter    // by rank
	ranks        uint64      // that were given out
	alarm        *time.Timer // see defersLocked
	waitList     []*Ticket
	local        localQueue
	rule         overload.Rule
	passing      passing

	mean      time.Duration // of the jobs' handlers; 0: unknown
	lastBegun time.Time     // of a job
	contended bool          // the line was not empty when a slot was last freed
}

// Resize sets the number of slots, which may be 0. Running handlers continue.
func (s *Slots) Resize(n int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.size = max(n, 0)
	s.advanceLocked()
}

// Load returns the number of slots, and of the tickets and local calls that wait.
func (s *Slots) Load() (size, waiting int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.size, len(s.waitList) + max(s.local.calls.Len()-1, 0)
}

// takenLocked counts the jobs that run or are about to. s.mu is held.
func (s *Slots) takenLocked() int { return s.running + s.reserved + len(s.prefetched) }

// freeLocked returns the slots that any job may take now. s.mu is held.
func (s *Slots) freeLocked() int { return s.size - s.running - s.exclusive }

// admitsLocked returns how many more jobs would begin within the horizon of a sender. That is the free slots for
// long jobs, and more for short ones. s.mu is held.
func (s *Slots) admitsLocked(within time.Duration) int {
	most := min(s.size, s.takenLocked()+maxCapacity)
	if s.quickerThanLocked(within) {
		ahead := float64(s.size) * float64(within) / float64(s.mean)
		most = max(most, int(min(float64(s.size)+ahead, maxCapacity)))
	}
	return max(0, most-s.takenLocked())
}

// quickerThanLocked reports whether jobs take less than d, and the running ones are no exception. s.mu is held.
func (s *Slots) quickerThanLocked(d time.Duration) bool {
	return s.mean > 0 && s.mean < d && (s.running < s.size || time.Since(s.lastBegun) < d)
}

// Capacity returns how many jobs without a ticket would be admitted now. A nil s has no limit.
func (s *Slots) Capacity(rtt time.Duration) int {
	if s == nil {
		return unlimitedCapacity
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.waitList) > 0 {
		return 0 // or a sender that never pauses would starve those in line
	}
	return s.admitsLocked(horizon(rtt))
}

// Admission is a job's right to a slot.
type Admission struct {
	// Granted is closed when the job has its slot. It is nil if the job has one already.
	Granted chan struct{}

	Quick bool // the handler is known to take microseconds
	Late  bool // the job's reserved slot has gone to others, because the job took too long to arrive
}

// Admit gives a job a slot or the right to one, or reports that the member is busy.
// place is codec.Job.Place. Finish must follow, unless GiveUp succeeds.
func (s *Slots) Admit(id TicketID, position uint8, rtt time.Duration) (a Admission, ok bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.admitLocked(id, position, rtt)
}

// AdmitNow is Admit for a job that does not wait for its turn. False means that nothing was done.
func (s *Slots) AdmitNow(id TicketID, rtt time.Duration) (ok bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	// A slot that is set aside for this ticket does not count as free.
	if h := s.reservations[id]; s.freeLocked() > 0 || s.freeLocked() == 0 && h != nil && h.stage == exclusive {
		_, ok = s.admitLocked(id, 0, rtt)
	}
	return ok
}

// admitLocked is Admit with s.mu held.
func (s *Slots) admitLocked(id TicketID, position uint8, rtt time.Duration) (a Admission, ok bool) {
	h := s.reservations[id]
	if h != nil {
		// A job with a reservation is always admitted.
		a.Late = h.stage == lapsed
		h.note(position)
		s.unreserveLocked(id, 1)
	} else if len(s.waitList) > 0 || s.admitsLocked(horizon(rtt)) == 0 {
		// A job without a reservation must not pass the senders in line, nor wait here for long.
		return a, false
	}
	w := s.newWaiterLocked(id.From, h, position, rtt)
	defer s.beginAdmittedLocked() // others may have waited for this job
	if s.freeLocked() > 0 && (position == 0 || s.isNextLocked(&w, h)) {
		a.Quick = s.quickerThanLocked(minRTT)
		s.running++
		s.lastBegun = time.Now()
		return a, true
	}
	a.Granted = make(chan struct{})
	w.granted = a.Granted
	s.addWaiterLocked(w)
	return a, true
}

// GiveUp ends a job's wait for its turn. It returns false if the job has just got its slot.
func (s *Slots) GiveUp(a Admission) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	i := slices.IndexFunc(s.prefetched, func(w waiter) bool { return w.granted == a.Granted })
	if i < 0 {
		return false
	}
	s.prefetched = slices.Delete(s.prefetched, i, i+1)
	s.advanceLocked()
	return true
}

// Finish frees a slot. took is the time of its job, or 0 if that is not to be counted.
func (s *Slots) Finish(took time.Duration) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.mean = movingMean(s.mean, took)
	s.running--
	s.contended = len(s.waitList) > 0
	s.advanceLocked()
}

// advanceLocked gives free slots to admitted jobs, and then to the line. s.mu is held.
func (s *Slots) advanceLocked() {
	s.beginAdmittedLocked()
	for len(s.waitList) > 0 {
		n := s.offerLocked(s.waitList[0])
		if n == 0 {
			// Later tickets do not pass the first.
			return
		}
		if s.waitList[0].RTT == 0 {
			// The sender asks only for free slots, so no other job may take these.
			s.grantLocked(0, n, exclusive)
		} else {
			s.grantLocked(0, n, awaited)
		}
	}
}

// grantLocked gives n slots to the ticket at i in the line. s.mu is held.
func (s *Slots) grantLocked(i, n int, stage reservationStage) {
	t := s.waitList[i]
	s.waitList = slices.Delete(s.waitList, i, i+1)
	if t == &s.local.ticket {
		// These calls are here already, and need no reservation.
		s.grantLocalLocked()
		return
	}
	s.reserveLocked(t, n, stage)
	s.moveBackLocked(t.From)
	t.granted <- n
}

// offerLocked returns how many slots the first ticket in line gets now. s.mu is held.
func (s *Slots) offerLocked(t *Ticket) int {
	n := s.admitsLocked(horizon(t.RTT))
	if t.RTT == 0 {
		n = min(n, s.size-s.takenLocked())
	} else if n == 0 && s.contended && s.quickerThanLocked(PrefetchTimeout(t.RTT)) {
		// Jobs that are a little too long for a credit are called one for each slot, or the slot would be idle for a
		// round trip after each. That needs a line that has lasted, since otherwise another member is probably free.
		n = s.size - (s.takenLocked() - s.size)
	}
	if waiting := s.takenLocked() - s.size; n <= 0 || n < min(t.Want, waiting/2) {
		return 0 // while much waits here, slots are granted in batches, which saves tickets
	}
	return max(1, min(t.Want, n/len(s.waitList)))
}
