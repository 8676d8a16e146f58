package unicast

import (
	"sync"
	"time"

	"github.com/parley-mesh/parley/internal/net/flush"
	"github.com/parley-mesh/parley/unicast/internal/peer"
)

// sweepPeriod is how often the contexts and links of asynchronous calls are looked at.
const sweepPeriod = 25 * time.Millisecond

// asyncCalls tracks the calls of [Messenger.Start], with which the agent avoids a goroutine per call. One goroutine,
// run, does for all of them what a caller of Send does for its own call: it resumes after a wait, and checks the
// deadline and the context. The callers own the calls' memory, and limit their number.
type asyncCalls struct {
	m *Messenger

	// mu guards the calls too. It comes before the locks of queues, lines and connections.
	mu      sync.Mutex
	first   *Call // of a list
	count   uint64
	encoder peer.Encoder
	alarm   *time.Timer   // nil: run has not been started
	due     time.Duration // of the alarm, after Messenger.started; 0: it is not set

	handedOver uint64         // calls, ever; under mu
	slowCalls  sync.WaitGroup // their goroutines

	readyMu sync.Mutex // comes after all other locks
	ready   []*Call    // whose wait has ended
	wakeup  chan struct{}
}

func (u *asyncCalls) init(m *Messenger) { u.m, u.wakeup = m, make(chan struct{}, 1) }

// isServingLocked reports whether run will see to a further call. u.mu is held.
func (u *asyncCalls) isServingLocked() bool {
	if u.alarm == nil && u.m.tasks.Start(u.run) {
		// The first started call starts the goroutine.
		u.alarm = time.NewTimer(sweepPeriod)
	}
	return u.alarm != nil && u.m.ctx.Err() == nil
}

// addLocked lists c, and returns how many calls there have been. u.mu is held.
func (u *asyncCalls) addLocked(c *Call, now time.Duration) uint64 {
	c.next, u.first = u.first, c
	if c.next != nil {
		c.next.prev = c
	}
	u.sweepByLocked(c.due(), now)
	u.count++
	return u.count
}

// removeLocked takes c off the list. From then on only the caller uses it. u.mu is held.
func (u *asyncCalls) removeLocked(c *Call) {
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
		// After Close, run waits only for the last call.
		u.signal()
	}
}

// sweepByLocked sets the alarm for a deadline or the next period, unless it is set for sooner. u.mu is held.
func (u *asyncCalls) sweepByLocked(deadline, now time.Duration) {
	if due := min(deadline, now+sweepPeriod); u.due == 0 || due < u.due {
		u.due = due
		u.alarm.Reset(due - now)
	}
}

// wake has run advance c, whose wait has ended.
func (u *asyncCalls) wake(c *Call) {
	u.readyMu.Lock()
	u.ready = append(u.ready, c)
	first := len(u.ready) == 1
	u.readyMu.Unlock()
	// Otherwise run has been woken for an earlier call, and takes this one too.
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

// run ends when the Messenger is closed and all calls are complete.
func (u *asyncCalls) run() {
	defer u.slowCalls.Wait()
	u.mu.Lock()
	alarm, closed := u.alarm, u.m.ctx.Done()
	u.mu.Unlock()
	defer alarm.Stop()
	var spare []*Call
	var b flush.Batch
	for closed != nil || !u.isEmpty() {
		select {
		case <-u.wakeup:
			spare = u.advanceReady(spare, &b)
			b.Flush()
		case <-alarm.C:
			u.sweep()
		case <-closed:
			// The loop goes on until the calls that Close interrupts are complete.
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

// advanceReady advances the calls whose wait has ended. spare is memory for the next ones, and so is the result.
func (u *asyncCalls) advanceReady(spare []*Call, b *flush.Batch) []*Call {
	u.readyMu.Lock()
	ready := u.ready
	u.ready = spare
	u.readyMu.Unlock()

	now := time.Since(u.m.started)
	u.mu.Lock()
	defer u.mu.Unlock()
	for _, c := range ready {
		if conn := c.advanceLocked(now); conn != nil {
			b.Add(conn)
		}
	}
	clear(ready)
	return ready[:0]
}

// sweep interrupts the calls whose wait would have ended in Send. A closed connection fails its requests itself.
func (u *asyncCalls) sweep() {
	u.mu.Lock()
	defer u.mu.Unlock()
	now, closed := time.Since(u.m.started), u.m.ctx.Err() != nil
	next := now + sweepPeriod
	for c := u.first; c != nil; c = c.next {
		switch cause := c.causeLocked(now); {
		case c.stage == handedOver:
			// The call has a goroutine and a context of its own.
		case cause != nil:
			c.interruptLocked(cause)
		case c.stage == awaitsMember && closed, c.stage == awaitsSlot && c.link.IsRetired():
			// No member or slot will come. The slow path reports the close, or retries on a new link.
			c.interruptLocked(nil)
		default:
			next = min(next, c.due())
		}
	}
	u.due = 0
	if u.first != nil {
		u.sweepByLocked(max(next, now+time.Millisecond), now)
	}
}
