package sp

import (
	"sync"
	"sync/atomic"
	"time"
)

// inlineHandler is the state of a Replier's or Respondent's connection.
//
// One goroutine reads the connection and runs the handler in between, so a quick handler needs no
// queue. When a watchdog finds the handler slow, another goroutine takes over the reading, and
// further handlers get goroutines of their own. This is the leader/followers pattern, with a
// change of leader only when it pays.
type inlineHandler struct {
	departs      atomic.Bool // it ends as in a Shutdown
	hadRequest   bool
	takesNotices bool          // set with the first request; see announceID
	turn         atomic.Uint64 // odd while the reading goroutine runs the handler
	size         int           // of that request, bytes
	taking       sync.Mutex    // held while another goroutine takes over
	watching     atomic.Bool
	several      atomic.Bool    // requests came together since the last check
	seen         uint64         // turn at the last check
	slow         atomic.Int32   // so many quick handlers in goroutines of their own, and they run here again
	running      atomic.Int32   // handlers in goroutines of their own
	owed         atomic.Int32   // replies; see Later
	handlers     sync.WaitGroup // running and owed
	slots        chan struct{}  // the same as running, to wait for

	mu       sync.Mutex
	watchdog *time.Timer   // nil: not yet needed
	charged  int           // messages in total
	idle     chan struct{} // closed when charged returns to 0; nil without a waiter
}

// A handler is slow after one to two periods of the watchdog. Handlers run inline again after
// slowHandlers calls that are each shorter than quickHandler. The short period applies only while
// several requests are outstanding, because a timer that is due soon slows every wait for the network.
const (
	watchPeriod  = time.Millisecond
	lonePeriod   = 10 * time.Millisecond
	quickHandler = 100 * time.Microsecond
	slowHandlers = 64
)

// endTurn ends a turn. It reports whether the goroutine still is the one that reads. If
// not, the other has taken over when it returns: what this one lets go of now must not
// be what takeOver is at yet.
func (l *link) endTurn(g *reading) bool {
	turn := g.turn
	g.turn = 0
	if l.turn.CompareAndSwap(turn, turn+1) {
		return true
	}
	l.taking.Lock()
	defer l.taking.Unlock()
	return false
}

// startWatchdog starts the checks unless they are running.
func (l *link) startWatchdog() {
	if l.watching.CompareAndSwap(false, true) {
		l.scheduleCheck()
	}
}

func (l *link) scheduleCheck() {
	period := lonePeriod
	if l.several.Swap(false) {
		period = watchPeriod
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.watchdog == nil {
		l.watchdog = time.AfterFunc(period, l.checkHandler)
	} else {
		l.watchdog.Reset(period)
	}
}

func (l *link) stopWatchdog() {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.watchdog != nil {
		l.watchdog.Stop()
	}
}

// checkHandler is the watchdog: it runs from time to time while there are requests. When it finds
// the reading goroutine in the same handler as before, it has another one read on.
func (l *link) checkHandler() {
	turn := l.turn.Load()
	same := turn == l.seen
	l.seen = turn
	switch {
	case turn%2 == 0 && same:
		l.watching.Store(false)
		if l.turn.Load() == turn || !l.watching.CompareAndSwap(false, true) {
			return
		}
	case same:
		l.takeOver(turn)
	}
	l.scheduleCheck()
}

// takeOver starts a new reading goroutine if the handler of turn is still running. It owns the reader
// from winning the turn until it unlocks taking.
func (l *link) takeOver(turn uint64) {
	l.taking.Lock()
	if !l.turn.CompareAndSwap(turn, turn+1) {
		l.taking.Unlock()
		return
	}
	l.slow.Store(slowHandlers)
	l.handlers.Add(1)
	l.admitRunning(l.size)
	l.in.Split()
	l.s.wg.Go(l.runReader) // before the old goroutine can end, so Close always has one to wait for
	l.taking.Unlock()
	l.out.Flush() // replies that are finished
}

// admit waits until a request of that size may be handled in a goroutine of its own.
// False means that it will not be, because the server is ending; it is counted. Only
// the reading goroutine calls it.
func (l *link) admit(size int) bool {
	select {
	case l.slots <- struct{}{}:
	case <-l.s.draining:
		l.drop()
		return false
	}
	if !l.credit.Acquire(messageCost+size, l.s.draining, nil) {
		<-l.slots
		l.drop()
		return false
	}
	if !l.chargeSocket(handlerCost + size) {
		l.credit.Release(messageCost + size)
		<-l.slots
		l.drop()
		return false
	}
	l.running.Add(1)
	return true
}

// chargeSocket takes the cost from what all links share, at once for a link of which nothing
// is being handled.
func (l *link) chargeSocket(cost int) bool {
	l.mu.Lock()
	if l.charged == 0 {
		l.charged++
		l.mu.Unlock()
		l.s.total.Take(cost)
		return true
	}
	alone := make(chan struct{})
	l.idle = alone
	l.mu.Unlock()

	granted := l.s.total.Acquire(cost, l.s.draining, alone)
	if !granted {
		if l.s.isDraining() {
			return false
		}
		l.s.total.Take(cost)
	}
	l.mu.Lock()
	l.charged++
	l.idle = nil
	l.mu.Unlock()
	return true
}

// admitRunning is admit for a request that is being handled already, by a goroutine that is
// left alone with it.
func (l *link) admitRunning(size int) {
	l.slots <- struct{}{} // all are free
	l.mu.Lock()
	l.charged++
	l.mu.Unlock()
	l.running.Add(1)
	l.charge(size)
	l.credit.Take(messageCost)
	l.s.total.Take(handlerCost)
}

// charge adds to the size of a message being handled.
func (l *link) charge(size int) {
	l.credit.Take(size)
	l.s.total.Take(size)
}

// releaseRequest ends what admit or admitRunning began, with all that was charged.
func (l *link) releaseRequest(size int) {
	l.mu.Lock()
	if l.charged--; l.charged == 0 && l.idle != nil {
		close(l.idle)
		l.idle = nil
	}
	l.mu.Unlock()
	l.credit.Release(messageCost + size)
	l.s.total.Release(handlerCost + size)
	l.running.Add(-1)
	<-l.slots
}
