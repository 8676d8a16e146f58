package sp

import (
	"encoding/binary"
	"fmt"
	"math"
	"net"
	"runtime/debug"
	"sync"
)

// This file limits the number and the memory of the requests that are being handled.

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

func (set *settings) reportPanic(in string, peer net.Addr, value any) {
	if value == nil {
		return
	}
	set.stats.panics.Add(1)
	set.log.Error("sp: "+in+" panicked", "peer", peer, "panic", fmt.Sprint(value), "stack", string(debug.Stack()))
}

// admit waits until a request of the given size fits within the limits of the connection and the socket, and counts it
// as running. A connection without a running request never has to wait. If the socket starts shutting down, admit
// counts the request as dropped and returns false. Only the leader calls it.
func (l *link) admit(size int) bool {
	for !l.hasRoom(size) {
		l.flush()
		select {
		case <-l.freed:
		case <-l.s.draining:
			l.drop()
			return false
		}
	}
	if !l.s.total.TryAcquire(handlerCost+size) && !l.awaitSocket(handlerCost+size) {
		l.drop()
		return false
	}
	l.beginRequest(size)
	return true
}

func (l *link) hasRoom(size int) bool {
	running := int(l.running.Load())
	return running == 0 || running < l.s.cfg.InFlight && int(l.held.Load())+(running+1)*messageCost+size <= l.s.cfg.QueueBytes
}

// awaitSocket acquires cost from the socket's memory budget. It returns false if the socket starts shutting down.
func (l *link) awaitSocket(cost int) bool {
	l.flush()
	claim := l.s.total.Claim(cost)
	for l.running.Load() > 0 {
		select {
		case <-claim.Granted:
			return true
		case <-l.freed:
		case <-l.s.draining:
			l.s.total.ReleaseClaim(claim)
			return false
		}
	}
	l.s.total.Take(cost)
	l.s.total.ReleaseClaim(claim)
	return true
}

// beginRequest counts a request whose memory has been taken from the socket's budget.
func (l *link) beginRequest(size int) {
	l.running.Add(1)
	l.held.Add(int64(size))
	l.handlers.Add(1)
}

// charge adds to the memory of a running request, even if that exceeds the limits.
func (l *link) charge(size int) {
	l.held.Add(int64(size))
	l.s.total.Take(size)
}

// endRequest releases a request. size includes any later charges, and overhead is what it took from the socket's
// budget beyond that.
func (l *link) endRequest(size, overhead int) {
	l.s.total.Release(overhead + size)
	l.held.Add(-int64(size))
	l.running.Add(-1)
	select {
	case l.freed <- struct{}{}:
	default:
	}
	l.handlers.Done()
}
