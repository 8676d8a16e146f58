package peer

import (
	"container/list"
	"context"
	"sync"
	"sync/atomic"
	"time"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/sp"
)

const (
	// MaxWindow is the most slots that a class gets on a far link.
	MaxWindow = 4096

	// windowTrips is for how many round trips a class gets slots. More than one lets the window grow.
	windowTrips = 3

	// nearby is the round trip below which Config.InFlight fills any link.
	nearby = 2 * time.Millisecond
)

// slots limits the calls in flight of one class to one peer. Calls beyond the limit wait in line.
//
// The limit is Config.InFlight. On a far link most calls in flight are on the wire and not at a handler, so with
// Config.FitWindow it follows rate × round trip. Slow handlers make a low rate: their calls go on waiting
// here, where a timeout means that they were not delivered.
type slots struct {
	taken    atomic.Int64
	waiting  atomic.Int64  // the length of line
	answered atomic.Uint64 // while at least half of Config.InFlight were taken

	mu       sync.Mutex
	line     list.List // of chan struct{}, closed when the call has its slot, and of *Waiter
	window   int       // 0: Config.InFlight
	fitted   time.Time // when window was last computed
	nextFit  time.Time
	lastSeen uint64 // answered at that time
	size     int    // of the latest call that met the limit
}

// tryTakeSlot takes a slot for a call of size bytes, if that needs no waiting.
func (l *Link) tryTakeSlot(class Class, size int) bool {
	s := &l.slots[class]
	taken := s.taken.Load()
	if s.waiting.Load() > 0 {
		return false
	}
	if taken >= int64(l.pool.InFlight) {
		s.mu.Lock()
		s.size = size
		limit := s.limit(l)
		s.mu.Unlock()
		if taken >= int64(limit) {
			return false
		}
	}
	return s.taken.CompareAndSwap(taken, taken+1)
}

// NeedsSlot reports whether a job that its member limits must take a slot too. Such jobs may run for hours, and
// would keep the jobs of idle groups from the peer. So they take only half of the slots, and then go without,
// unless the user has set Config.InFlight or the peer's release stops reading at that limit.
func (l *Link) NeedsSlot(ctx context.Context) bool {
	if !l.pool.FitWindow || 2*l.slots[Jobs].taken.Load() < int64(l.pool.InFlight) {
		return true
	}
	level, _ := l.Protocol(ctx)
	return level < codec.LinksProtocol
}

// TakeSlot waits until one more call of a class may be in flight to the peer. ReleaseSlot must follow.
// It fails with sp.ErrConnectionLost if l was retired meanwhile, and with ErrBusy when ctx ends.
func (l *Link) TakeSlot(ctx context.Context, class Class, size int) error {
	if !l.tryTakeSlot(class, size) {
		if err := l.awaitSlot(ctx, class); err != nil {
			return err
		}
	}
	if l.users.IsShut() {
		l.ReleaseSlot(class)
		return sp.ErrConnectionLost
	}
	return nil
}

func (l *Link) awaitSlot(ctx context.Context, class Class) (err error) {
	s, granted := &l.slots[class], make(chan struct{})
	s.mu.Lock()
	place := s.line.PushBack(granted)
	s.waiting.Add(1)
	s.grant(l) // a slot may have become free before the call was in line
	s.mu.Unlock()

	select {
	case <-granted:
		return nil
	case <-l.retired:
		err = sp.ErrConnectionLost
	case <-ctx.Done():
		err = Busy(ctx, int(s.taken.Load()), "requests in flight")
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	select {
	case <-granted: // at the same moment
		s.taken.Add(-1)
		s.grant(l)
	default:
		s.line.Remove(place)
		s.waiting.Add(-1)
	}
	return err
}

// ReleaseSlot frees a call's slot, or passes it to a waiting call.
func (l *Link) ReleaseSlot(class Class) {
	s := &l.slots[class]
	if 2*s.taken.Add(-1) >= int64(l.pool.InFlight) {
		s.answered.Add(1)
	}
	if s.waiting.Load() > 0 {
		s.mu.Lock()
		s.grant(l)
		s.mu.Unlock()
	}
}

// grant gives the free slots to the first calls in line. s.mu is held.
func (s *slots) grant(l *Link) {
	limit := int64(s.limit(l))
	for s.line.Len() > 0 {
		taken := s.taken.Load()
		if taken >= limit {
			return
		}
		if !s.taken.CompareAndSwap(taken, taken+1) {
			continue
		}
		switch first := s.line.Remove(s.line.Front()).(type) {
		case chan struct{}:
			close(first)
		case *Waiter:
			first.leave(true)
		}
		s.waiting.Add(-1)
	}
}

// limit returns the number of slots, which it fits to l once in a round trip. s.mu is held.
func (s *slots) limit(l *Link) int {
	if l.pool.FitWindow {
		if now := time.Now(); !now.Before(s.nextFit) {
			s.fit(l, now)
		}
	}
	return max(s.window, l.pool.InFlight)
}

func (s *slots) fit(l *Link, now time.Time) {
	roundTrip := l.Progress().MinRoundTrip
	answered, elapsed := s.answered.Load()-s.lastSeen, now.Sub(s.fitted)
	s.lastSeen += answered
	s.fitted, s.nextFit = now, now.Add(max(roundTrip, 10*time.Millisecond))

	// An older receiver stops reading at Config.InFlight, which would hold up the other classes.
	if roundTrip < nearby || l.protocolSoon() < codec.LinksProtocol {
		s.window = 0
		return
	}
	window := int(float64(answered) * windowTrips * roundTrip.Seconds() / elapsed.Seconds())
	if elapsed < 4*roundTrip {
		// Answers come in bursts, so one measurement may have missed one.
		window = max(window, s.window*3/4)
	}
	// Should the handlers stop, all these calls must fit the receiver's memory for the connection.
	s.window = min(window, MaxWindow, l.pool.SP.QueueBytes/2/max(s.size, 1))
}
