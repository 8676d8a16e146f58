package jobs

import (
	"slices"
	"sync"
	"time"

	"github.com/parley-mesh/parley/internal/limit/overload"
)

const (
	maxCapacity       = 1024   // limit for the jobs that a member prefetches
	unlimitedCapacity = 60_000 // the capacity reported by a member without a limit
)

// Slots limits how many handlers a member runs concurrently, and decides which job runs next. Free slots go first to
// prefetched jobs, which have already arrived. Any others are reserved for the tickets in the waiting list.
//
// The zero value has no slots. All methods are safe for concurrent use.
type Slots struct {
	mu           sync.Mutex
	size         int
	running      int
	reserved     int // total slots in unexpired reservations
	exclusive    int // the reserved slots that no other job may take
	reservations map[TicketID]*reservation
	prefetched   []waiter    // admitted jobs that are waiting for a slot, sorted by rank
	ranks        uint64      // the highest rank assigned so far
	alarm        *time.Timer // fires when a job stops waiting for earlier jobs that are in transit
	waitList     []*Ticket
	local        localQueue
	rule         overload.Rule
	passing      passing

	mean      time.Duration // moving average of handler durations; 0 if unknown
	lastBegun time.Time     // when the last job started
	contended bool          // waitList was not empty when a slot was last freed
}

// Resize sets the number of slots, which may be 0. Running handlers continue.
func (s *Slots) Resize(n int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.size = max(n, 0)
	s.advanceLocked()
}

// Load returns the number of slots, and the number of waiting tickets and local calls.
func (s *Slots) Load() (size, waiting int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.size, len(s.waitList) + max(s.local.calls.Len()-1, 0)
}

func (s *Slots) takenLocked() int { return s.running + s.reserved + len(s.prefetched) }

// freeLocked returns the number of slots that any job may take now.
func (s *Slots) freeLocked() int { return s.size - s.running - s.exclusive }

// admitsLocked returns how many more jobs could start within the given time. For long jobs, that is the number of free
// slots, and for short jobs it is more.
func (s *Slots) admitsLocked(within time.Duration) int {
	most := min(s.size, s.takenLocked()+maxCapacity)
	if s.quickerThanLocked(within) {
		ahead := float64(s.size) * float64(within) / float64(s.mean)
		most = max(most, int(min(float64(s.size)+ahead, maxCapacity)))
	}
	return max(0, most-s.takenLocked())
}

// quickerThanLocked reports whether jobs take less than d on average, and the running jobs are not stuck.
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
		return 0 // otherwise, a sender that keeps sending would starve the waiting list
	}
	return s.admitsLocked(horizon(rtt))
}

type Admission struct {
	// Granted is closed when the job gets its slot. It is nil if the job got a slot immediately.
	Granted chan struct{}

	Late bool // the job arrived after its reservation had lapsed
}

// Admit gives a job a slot or queues it for one, and returns false if the member is busy. position is the job's
// position within its ticket, or 0. After a successful Admit, the caller must call Finish, unless GiveUp succeeds.
func (s *Slots) Admit(id TicketID, position uint8, rtt time.Duration) (a Admission, ok bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.admitLocked(id, position, rtt)
}

// AdmitNow is like Admit, but succeeds only if the job gets a slot immediately. If it returns false, it had no
// effect.
func (s *Slots) AdmitNow(id TicketID, rtt time.Duration) (ok bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	// freeLocked does not count a slot that is reserved exclusively for this ticket.
	if h := s.reservations[id]; s.freeLocked() > 0 || s.freeLocked() == 0 && h != nil && h.stage == exclusive {
		_, ok = s.admitLocked(id, 0, rtt)
	}
	return ok
}

func (s *Slots) admitLocked(id TicketID, position uint8, rtt time.Duration) (a Admission, ok bool) {
	h := s.reservations[id]
	if h != nil {
		a.Late = h.stage == lapsed
		h.note(position)
		s.unreserveLocked(id, 1)
	} else if len(s.waitList) > 0 || s.admitsLocked(horizon(rtt)) == 0 {
		// A job without a reservation must not overtake the waiting list, or wait here for long.
		return a, false
	}
	w := s.newWaiterLocked(id.From, h, position, rtt)
	defer s.beginAdmittedLocked() // later jobs may have been waiting for this one to arrive
	if s.freeLocked() > 0 && (position == 0 || s.isNextLocked(&w, h)) {
		s.running++
		s.lastBegun = time.Now()
		return a, true
	}
	a.Granted = make(chan struct{})
	w.granted = a.Granted
	s.addWaiterLocked(w)
	return a, true
}

// GiveUp withdraws an admitted job that is waiting for a slot. It returns false if the job has just been granted its
// slot.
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

// Finish frees a slot. took is the job's duration, or 0 to leave it out of the average.
func (s *Slots) Finish(took time.Duration) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.mean = movingMean(s.mean, took)
	s.running--
	s.contended = len(s.waitList) > 0
	s.advanceLocked()
}

func (s *Slots) advanceLocked() {
	s.beginAdmittedLocked()
	for len(s.waitList) > 0 {
		n := s.offerLocked(s.waitList[0])
		if n == 0 {
			// Later tickets must not overtake the first.
			return
		}
		if s.waitList[0].RTT == 0 {
			// The sender asked for free slots only, so no other job may take them.
			s.grantLocked(0, n, exclusive)
		} else {
			s.grantLocked(0, n, awaited)
		}
	}
}

func (s *Slots) grantLocked(i, n int, stage reservationStage) {
	t := s.waitList[i]
	s.waitList = slices.Delete(s.waitList, i, i+1)
	if t == &s.local.ticket {
		// Local calls have already arrived, so they need no reservation.
		s.grantLocalLocked()
		return
	}
	s.reserveLocked(t, n, stage)
	s.moveBackLocked(t.From)
	t.granted <- n
}

func (s *Slots) offerLocked(t *Ticket) int {
	n := s.admitsLocked(horizon(t.RTT))
	if t.RTT == 0 {
		n = min(n, s.size-s.takenLocked())
	} else if n == 0 && s.contended && s.quickerThanLocked(PrefetchTimeout(t.RTT)) {
		// The jobs are slightly too long for normal prefetching. Prefetch one per slot anyway, or each slot would be
		// idle for a round trip between jobs. Do this only under contention, because otherwise another member is
		// probably free.
		n = s.size - (s.takenLocked() - s.size)
	}
	if waiting := s.takenLocked() - s.size; n <= 0 || n < min(t.Want, waiting/2) {
		return 0 // while many jobs are prefetched, grant slots in batches to save tickets
	}
	return max(1, min(t.Want, n/len(s.waitList)))
}
