package unicast

import (
	"sync"
	"time"

	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/net/flush"
	"github.com/parley-mesh/parley/unicast/internal/peer"
)

// sweepPeriod is the interval at which the contexts and links of asynchronous calls are checked.
const sweepPeriod = 25 * time.Millisecond

// asyncCalls tracks the calls made with messengerAPI.Start, which the agent and outboxes use to avoid a goroutine per
// call. A single goroutine (see run) advances the calls and enforces deadlines and cancellation. The number of calls is not limited
// here, so callers must limit it.
type asyncCalls struct {
	m *Messenger

	// mu also guards the calls. It is acquired before the locks of group queues, slot queues and connections.
	mu      sync.Mutex
	first   *asyncCall
	count   uint64
	encoder peer.Encoder
	alarm   *time.Timer   // triggers sweep; nil until the run goroutine is started
	due     time.Duration // when alarm fires, relative to Messenger.started; 0 if it is not set

	handedOver uint64 // total number of calls moved to the slow path; guarded by mu
	slowCalls  sync.WaitGroup

	readyMu sync.Mutex   // acquired after all other locks
	ready   []*asyncCall // calls whose wait has finished
	wakeup  chan struct{}
}

func (u *asyncCalls) init(m *Messenger) { u.m, u.wakeup = m, make(chan struct{}, 1) }

// isServingLocked starts the run goroutine if necessary, and reports whether it can accept another call. u.mu is
// held.
func (u *asyncCalls) isServingLocked() bool {
	if u.alarm == nil && u.m.tasks.Start(u.run) {
		u.alarm = time.NewTimer(sweepPeriod)
	}
	return u.alarm != nil && u.m.ctx.Err() == nil
}

// addLocked adds c to the list, and returns the total number of calls added so far. u.mu is held.
func (u *asyncCalls) addLocked(c *asyncCall, now time.Duration) uint64 {
	c.next, u.first = u.first, c
	if c.next != nil {
		c.next.prev = c
	}
	u.sweepByLocked(c.due(), now)
	u.count++
	return u.count
}

// removeLocked removes c from the list, which gives the caller exclusive access to c. u.mu is held.
func (u *asyncCalls) removeLocked(c *asyncCall) {
	if c.prev == nil {
		u.first = c.next
	} else {
		c.prev.next = c.next
	}
	if c.next != nil {
		c.next.prev = c.prev
	}
	c.stage = idle
	if u.first == nil && u.m.ctx.Err() != nil {
		u.signal()
	}
}

// sweepByLocked schedules a sweep no later than deadline, and at most sweepPeriod from now. u.mu is held.
func (u *asyncCalls) sweepByLocked(deadline, now time.Duration) {
	if due := min(deadline, now+sweepPeriod); u.due == 0 || due < u.due {
		u.due = due
		u.alarm.Reset(due - now)
	}
}

func (u *asyncCalls) wake(c *asyncCall) {
	u.readyMu.Lock()
	u.ready = append(u.ready, c)
	first := len(u.ready) == 1
	u.readyMu.Unlock()
	if first {
		u.signal()
	}
}

func (u *asyncCalls) signal() {
	select {
	case u.wakeup <- struct{}{}:
	default:
	}
}

func (u *asyncCalls) run() {
	defer u.slowCalls.Wait()
	u.mu.Lock()
	alarm, closed := u.alarm, u.m.ctx.Done()
	u.mu.Unlock()
	defer alarm.Stop()
	var spare []*asyncCall
	var b flush.Batch
	for closed != nil || !u.isEmpty() {
		select {
		case <-u.wakeup:
			spare = u.advanceReady(spare, &b)
			b.Flush()
		case <-alarm.C:
			u.sweep()
		case <-closed:
			// Keep running until the calls that Close interrupts have completed.
			closed = nil
			u.sweep()
		}
	}
}

func (u *asyncCalls) isEmpty() bool {
	u.mu.Lock()
	defer u.mu.Unlock()
	return u.first == nil
}

// advanceReady swaps u.ready with spare, and returns the old slice for reuse.
func (u *asyncCalls) advanceReady(spare []*asyncCall, b *flush.Batch) []*asyncCall {
	u.readyMu.Lock()
	ready := u.ready
	u.ready = spare
	u.readyMu.Unlock()

	now := time.Since(u.m.started)
	u.mu.Lock()
	defer u.mu.Unlock()
	for _, c := range ready {
		if conn := c.advanceLocked(now); conn != nil {
			b.Add(friend.Of(conn))
		}
	}
	clear(ready)
	return ready[:0]
}

// sweep interrupts the calls that are canceled, have expired or can no longer make progress. It does not check for
// closed connections, because a connection fails its requests when it closes.
func (u *asyncCalls) sweep() {
	u.mu.Lock()
	defer u.mu.Unlock()
	now, closed := time.Since(u.m.started), u.m.ctx.Err() != nil
	next, polls := now+sweepPeriod, false
	for c := u.first; c != nil; c = c.next {
		if c.claim != nil && c.stage != awaitsSlot {
			continue // a job of a Feed may run for hours, so it is not polled
		}
		polls = true
		switch cause := c.causeLocked(now); {
		case c.stage == handedOver:
			// The slow path enforces cancellation and the deadline.
		case cause != nil:
			c.interruptLocked(cause)
		case c.stage == awaitsMember && closed, c.stage == awaitsSlot && c.link.IsRetired():
			// No member or slot can become available. The slow path reports ErrClosed or retries on a new link.
			c.interruptLocked(nil)
		default:
			next = min(next, c.due())
		}
	}
	u.due = 0
	if polls {
		u.sweepByLocked(max(next, now+time.Millisecond), now)
	}
}
