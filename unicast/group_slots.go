package unicast

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/parley-mesh/parley/internal/timeout"
	"github.com/parley-mesh/parley/unicast/internal/peer"
)

// Limit returns a Handler that runs h for at most n messages at once, and at least one.
//
// While all n slots are taken the node is not free, so messages for its groups go to other members.
// Messages that name the node wait for a slot, in turn with the senders of groups.
// A member without a limit always counts as free. Streams take no slot.
//
// Limit may wrap a whole [Mux] or single routes. Of nested limits, groups see the outermost.
func Limit(n int, h Handler) Handler { return &limited{NewSlots(max(n, 1)), h} }

type limited struct {
	slots *Slots
	next  Handler
}

func (l *limited) Unwrap() Handler          { return l.next }
func (l *limited) Slots(_, _ string) *Slots { return l.slots }

func (l *limited) Handle(ctx context.Context, m Message) ([]byte, error) {
	release, err := l.slots.Acquire(ctx)
	if err != nil {
		return nil, err
	}
	defer release()
	return l.next.Handle(ctx, m)
}

// Limiter is a [Handler] whose capacity changes or depends on the message. [Limit] is the simple form.
//
// For a group's message, the Messenger takes a slot before it calls Handle. For other messages Handle
// takes one with [Slots.Acquire]. An optional method supplies the figures of [Messenger.GroupStats]:
//
//	GroupLoad(group string) (slots, running int, lines []*Slots)
type Limiter interface {
	// Slots returns the slots for a message on topic to group, or nil for no limit.
	// It is called concurrently and must not block.
	Slots(group, topic string) *Slots
}

// Slots bounds how many messages are handled at once. Methods may be called concurrently.
type Slots struct {
	mu       sync.Mutex
	size     int
	running  int
	reserved int // sum of holds
	holds    map[ticketID]*hold
	ahead    []chan struct{} // short jobs that were admitted before a slot is free; closed to begin
	line     []*ticket

	mean      time.Duration // of the jobs' handlers; 0: unknown
	lastBegun time.Time     // of a job
	contended bool          // the line was not empty when a slot was last freed
}

// The times of the protocol, in round trips where they have no unit.
const (
	admitTrips = 10 // a member admits the jobs that it expects to begin within this
	aheadTrips = 40 // it calls shorter jobs ahead of a free slot, and rejects those not begun by then

	holdTime = time.Second // a reserved slot that is neither used nor released is free again
	maxRoom  = 1024        // jobs
	anyRoom  = 60_000      // the room of a member without a limit
)

// ticketID identifies a sender's request for slots.
type ticketID struct {
	from   string // empty: a call of Acquire
	number uint32
}

// ticket is an entry of the line.
type ticket struct {
	ticketID
	want    int
	rtt     time.Duration
	sender  context.Context // ends when the sender is known to be gone
	granted chan int        // receives the number of slots, once
}

// hold is the slots that are reserved for a ticket.
type hold struct {
	slots int
	stop  func()
}

// NewSlots returns n free slots.
func NewSlots(n int) *Slots { return &Slots{size: max(n, 0)} }

// Resize sets the number of slots, which may be 0. Running handlers continue.
func (s *Slots) Resize(n int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.size = max(n, 0)
	s.advance()
}

// Acquire waits for a slot; release must then be called once. If ctx ends first, the error matches
// [ErrBusy]. Acquire takes nothing if s is nil, or if ctx is that of a message which holds a slot of s.
func (s *Slots) Acquire(ctx context.Context) (release func(), err error) {
	if s == nil || jobOf(ctx).slots == s {
		return func() {}, nil
	}
	release = func() { s.finish(0) }
	s.mu.Lock()
	if len(s.line) == 0 && s.taken() < s.size {
		s.running++
		s.mu.Unlock()
		return release, nil
	}
	t, size := &ticket{granted: make(chan int, 1)}, s.size
	s.line = append(s.line, t)
	s.mu.Unlock()
	defer timeout.Pause(ctx)()
	select {
	case <-t.granted:
	case <-ctx.Done():
		if s.withdraw(t) == 0 {
			return nil, peer.Busy(ctx, size, "slots taken")
		}
	}
	return release, nil
}

// taken counts the jobs that run or are about to. s.mu is held.
func (s *Slots) taken() int { return s.running + s.reserved + len(s.ahead) }

// admits returns how many more jobs would begin within admitTrips. That is the free slots for long
// jobs, and more for short ones. s.mu is held.
func (s *Slots) admits(rtt time.Duration) int {
	most := min(s.size, s.taken()+maxRoom)
	if within := admitTrips * rtt; s.quickerThan(within) {
		most = max(most, int(min(float64(s.size)*float64(within)/float64(s.mean), maxRoom)))
	}
	return max(0, most-s.taken())
}

// quickerThan reports whether jobs take less than d, and the running ones are no exception. s.mu is held.
func (s *Slots) quickerThan(d time.Duration) bool {
	return s.mean > 0 && s.mean < d && (s.running < s.size || time.Since(s.lastBegun) < d)
}

// room returns how many jobs without a ticket would be admitted now.
func (s *Slots) room(rtt time.Duration) int {
	if s == nil {
		return anyRoom
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.line) > 0 {
		return 0
	}
	return s.admits(rtt)
}

// begin takes a slot for a job, or reports that the member is busy; finish must follow.
// It calls slow before it waits, and if the handler is not known to be quick.
func (s *Slots) begin(id ticketID, rtt time.Duration, slow func()) (begun time.Time, ok bool) {
	s.mu.Lock()
	if s.unreserve(id, 1) == 0 && (len(s.line) > 0 || s.admits(rtt) == 0) {
		s.mu.Unlock()
		return begun, false
	}
	if s.running < s.size {
		quick := s.quickerThan(minRTT)
		begun = time.Now()
		s.running++
		s.lastBegun = begun
		s.mu.Unlock()
		if !quick {
			slow()
		}
		return begun, true
	}
	turn := make(chan struct{})
	s.ahead = append(s.ahead, turn)
	s.mu.Unlock()
	slow()
	ok = s.awaitTurn(turn, aheadTrips*rtt)
	return time.Now(), ok
}

// awaitTurn reports whether an entry of s.ahead got a slot in time.
func (s *Slots) awaitTurn(turn chan struct{}, limit time.Duration) bool {
	late := time.NewTimer(limit)
	defer late.Stop()
	select {
	case <-turn:
		return true
	case <-late.C:
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	i := slices.Index(s.ahead, turn)
	if i >= 0 {
		s.ahead = slices.Delete(s.ahead, i, i+1)
	}
	return i < 0
}

// finish frees a slot. took is the time of its job, or 0 if that is not to be counted.
func (s *Slots) finish(took time.Duration) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.mean == 0 {
		s.mean = took
	} else if took > 0 {
		s.mean += (min(took, 16*s.mean) - s.mean) / 8 // one stall must not make short jobs look long
	}
	s.running--
	s.contended = len(s.line) > 0
	s.advance()
}

// advance gives free slots to admitted jobs, and then to the line. s.mu is held.
func (s *Slots) advance() {
	for len(s.ahead) > 0 && s.running < s.size {
		close(s.ahead[0])
		s.ahead = s.ahead[1:]
		s.running++
		s.lastBegun = time.Now()
	}
	for len(s.line) > 0 {
		t := s.line[0]
		n := s.admits(t.rtt)
		if n == 0 && s.contended && s.quickerThan(aheadTrips*t.rtt) && s.taken()/2 < s.size {
			n = 1 // or the slot would be idle for a round trip
		}
		if n == 0 {
			return
		}
		n = max(1, min(t.want, n/len(s.line)))
		s.line = slices.Delete(s.line, 0, 1)
		if t.from == "" {
			s.running++
		} else {
			s.reserve(t, n)
		}
		s.moveBack(t.from)
		t.granted <- n
	}
}

// moveBack puts a sender's tickets at the end of the line, so that more topics give it no more turns.
func (s *Slots) moveBack(from string) {
	var own []*ticket
	others := slices.DeleteFunc(s.line, func(t *ticket) bool {
		if t.from == from {
			own = append(own, t)
		}
		return t.from == from
	})
	s.line = append(others, own...)
}

// reserve keeps n slots for the jobs of t. s.mu is held.
func (s *Slots) reserve(t *ticket, n int) {
	s.unreserve(t.ticketID, maxRoom) // in case the sender repeats a number
	lapse := func() { s.release(t.ticketID, n) }
	timer, unwatch := time.AfterFunc(holdTime+t.rtt, lapse), context.AfterFunc(t.sender, lapse)
	if s.holds == nil {
		s.holds = make(map[ticketID]*hold)
	}
	s.holds[t.ticketID] = &hold{n, func() {
		timer.Stop()
		unwatch()
	}}
	s.reserved += n
}

// unreserve removes up to n slots from a ticket's hold and returns how many. s.mu is held.
func (s *Slots) unreserve(id ticketID, n int) int {
	h := s.holds[id]
	if h == nil {
		return 0
	}
	n = min(n, h.slots)
	s.reserved -= n
	if h.slots -= n; h.slots == 0 {
		h.stop()
		delete(s.holds, id)
	}
	return n
}

// enqueue puts a sender's ticket in line.
func (s *Slots) enqueue(t *ticket) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.line = append(s.line, t)
	s.advance()
}

// withdraw takes t out of the line, and returns the slots that it got just before, if any.
func (s *Slots) withdraw(t *ticket) int {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.dismiss(func(other *ticket) bool { return other == t })
	s.advance()
	return <-t.granted
}

// release takes a ticket out of the line, and frees n of the slots reserved for it.
func (s *Slots) release(id ticketID, n int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.dismiss(func(t *ticket) bool { return t.ticketID == id })
	s.unreserve(id, n)
	s.advance()
}

// dismiss answers the chosen tickets with no slots. s.mu is held.
func (s *Slots) dismiss(chosen func(*ticket) bool) {
	s.line = slices.DeleteFunc(s.line, func(t *ticket) bool {
		if !chosen(t) {
			return false
		}
		t.granted <- 0
		return true
	})
}
