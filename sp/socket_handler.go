package sp

import (
	"encoding/binary"
	"fmt"
	"math"
	"net"
	"runtime/debug"
	"sync"
	"sync/atomic"
	"time"

	"github.com/parley-mesh/parley/internal/net/flush"
)

type handlerSlots struct {
	used chan struct{} // semaphore with one element for each running handler

	mu       sync.Mutex
	declined map[*link]struct{} // connections that are owed a noticeFree
}

func (h *handlerSlots) isFull() bool { return len(h.used) == cap(h.used) }

func (h *handlerSlots) tryAcquire() bool {
	select {
	case h.used <- struct{}{}:
		return true
	default:
		return false
	}
}

func (h *handlerSlots) acquire(l *link) bool {
	select {
	case h.used <- struct{}{}:
		return true
	case <-l.ctx.Done():
		l.s.stats.dropped.Add(1)
		l.s.log.Warn("sp: request dropped, its connection closed before a handler was free", "peer", l.remote)
		return false
	}
}

// release frees a slot and notifies the declined peers. It does so even if a queued request takes the slot, because
// those peers must retry several times before their requests are queued too.
func (h *handlerSlots) release() {
	<-h.used
	h.notifyDeclined()
}

func (h *handlerSlots) decline(l *link, header []byte) {
	l.s.stats.declined.Add(1)
	l.notify(noticeDeclined, header) // must precede the noticeFree
	h.mu.Lock()
	if h.declined == nil {
		h.declined = make(map[*link]struct{})
	}
	h.declined[l] = struct{}{}
	h.mu.Unlock()
	if !h.isFull() {
		h.notifyDeclined()
	}
}

// notifyDeclined sends a noticeFree to each declined peer without blocking. The notices bypass the queue limit, but
// are bounded because each follows a noticeDeclined.
func (h *handlerSlots) notifyDeclined() {
	h.mu.Lock()
	declined := h.declined
	h.declined = nil
	h.mu.Unlock()
	for l := range declined {
		l.out.SendOverLimit(binary.BigEndian.AppendUint32([]byte{noticeFree}, uint32(min(cap(h.used), math.MaxInt32))))
	}
}

func (h *handlerSlots) forget(l *link) {
	h.mu.Lock()
	defer h.mu.Unlock()
	delete(h.declined, l)
}

// callHandler calls the handler, and returns its reply or reports that it panicked. It releases the request's slot
// before the reply is sent, so that the peer's next request finds it free.
func (l *link) callHandler(handle handler, in *Inbound) (reply []byte, panicked bool) {
	panicked = true
	defer func() {
		if l.s.slots != nil {
			l.s.slots.release()
		}
		if panicked {
			l.pipe.set.reportPanic("handler", l.remote, recover())
		}
	}()
	return handle(l.ctx, *in), false
}

func (set *settings) reportPanic(in string, peer net.Addr, value any) {
	if value == nil {
		return
	}
	set.stats.panics.Add(1)
	set.log.Error("sp: "+in+" panicked", "peer", peer, "panic", fmt.Sprint(value), "stack", string(debug.Stack()))
}

// inlineHandler holds the request-handling state of a Replier's or Respondent's connection.
//
// A single goroutine reads the connection and runs the handler inline, so a fast handler needs no queue. If a
// watchdog finds that the handler is slow, another goroutine takes over reading, and further handlers run in separate
// goroutines. This is the leader/followers pattern, except that the leader changes only when that is worthwhile.
type inlineHandler struct {
	departs      atomic.Bool // the connection is closing gracefully after Hangup or Unfollow
	hadRequest   bool
	takesNotices bool          // the peer supports notices; see announceID
	turn         atomic.Uint64 // incremented before and after each inline handler, so odd while one is running
	size         int           // size of the inline request, in bytes
	taking       sync.Mutex    // held while another goroutine takes over reading
	watching     atomic.Bool
	several      atomic.Bool    // several requests arrived together since the last watchdog check
	seen         uint64         // the value of turn at the last watchdog check
	slow         atomic.Int32   // number of fast calls still needed before handlers run inline again
	running      atomic.Int32   // handlers running in separate goroutines
	owed         atomic.Int32   // asynchronous replies that are outstanding; see Later
	handlers     sync.WaitGroup // counts the handlers in running and the replies in owed
	slots        chan struct{}  // semaphore that limits running to Config.InFlight

	mu       sync.Mutex
	watchdog *time.Timer   // created on first use
	charged  int           // number of messages charged to Socket.total
	idle     chan struct{} // closed when charged returns to 0; nil if nothing is waiting
}

// A handler counts as slow after one to two watchdog periods. Handlers run inline again after slowHandlers calls that
// each take less than quickHandler. The period is watchPeriod while several requests are outstanding, and otherwise
// lonePeriod, because a short timer slows down every network wait.
const (
	watchPeriod  = time.Millisecond
	lonePeriod   = 10 * time.Millisecond
	quickHandler = 100 * time.Microsecond
	slowHandlers = 64
)

// endTurn is called after an inline handler returns, and reports whether this goroutine is still the reader. If not,
// it waits for takeOver to finish, so that the caller does not release anything that takeOver is still using.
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

// checkHandler is the watchdog, which runs periodically while there are requests. If the reading goroutine is still
// in the same handler as at the last check, it makes another goroutine take over reading.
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

// takeOver starts a new reading goroutine if the inline handler call with the given number is still running. takeOver
// has exclusive use of l.in from the successful CompareAndSwap until it unlocks l.taking.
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
	l.s.wg.Go(l.runReader) // start it before the old goroutine can exit, so that Close always has one to wait for
	l.taking.Unlock()
	l.out.Flush()
}

// admit waits until a request of the given size may be handled in a separate goroutine. If the socket starts shutting
// down, it counts the request as dropped and returns false. Only the reading goroutine calls it.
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

// chargeSocket acquires cost from the socket's memory budget. A connection with no requests in progress never has to
// wait.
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

// admitRunning is like admit, for an inline request that is already being handled when another goroutine takes over
// reading. It does not block.
func (l *link) admitRunning(size int) {
	l.slots <- struct{}{} // cannot block, because all slots are free
	l.mu.Lock()
	l.charged++
	l.mu.Unlock()
	l.running.Add(1)
	l.charge(size)
	l.credit.Take(messageCost)
	l.s.total.Take(handlerCost)
}

func (l *link) charge(size int) {
	l.credit.Take(size)
	l.s.total.Take(size)
}

// releaseRequest releases what admit or admitRunning acquired. size must include any later charges.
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

type intake struct {
	in    Inbound
	run   reading
	batch flush.Batch
}

// offer passes a request to Intake, and reports whether it was accepted. If not, offer flushes the batch,
// because the handler may block.
func (t *intake) offer(l *link, header, body []byte) bool {
	take := l.s.cfg.wired().Intake
	if take == nil {
		return false
	}
	if t.in.run == nil {
		t.run.link = l
		t.in = Inbound{Remote: l.remote, Peer: l.pipe.peer.name, Node: l.pipe.peer.node, run: &t.run}
	}
	t.in.Body, t.run.header, t.run.readAt = body, header, l.in.ReadAt
	taken := take(&t.in, &t.batch)
	t.in.Body, t.run.header = nil, nil
	if taken {
		l.in.Widen()
	} else {
		t.batch.Flush()
	}
	return taken
}
