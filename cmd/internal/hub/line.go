package hub

import (
	"context"
	"slices"

	"github.com/parley-mesh/parley/cmd/internal/api"
)

// waiter is a message in Hub.line. Whoever frees a slot fills it from the line, so no later message can take it first.
type waiter struct {
	ctx context.Context
	msg api.Message

	served chan struct{} // closed when it has left the line with the results of awaitSlot
	d      *delivery
	err    error
}

// awaitTurn is awaitSlot for a message that has found no free slot. It releases h.mu while it waits.
func (h *Hub) awaitTurn(ctx context.Context, m api.Message) (*delivery, error) {
	if h.isRefused(&m) {
		return nil, ErrStopping
	}
	w := &waiter{ctx: ctx, msg: m, served: make(chan struct{})}
	h.line = append(h.line, w)
	if !m.Plain {
		h.waiting[m.Topic]++
	}
	h.mu.Unlock()
	select {
	case <-w.served:
	case <-ctx.Done():
	}
	h.mu.Lock()
	select {
	case <-w.served:
		return w.d, w.err
	default:
	}
	h.line = slices.DeleteFunc(h.line, func(other *waiter) bool { return other == w })
	if h.uncount(w) {
		h.notify()
	}
	return nil, notBegun(ctx, m)
}

// isRefused reports whether m may wait no longer, because the agent stops.
func (h *Hub) isRefused(m *api.Message) bool {
	return h.closed || m.Kind == api.KindOutbox && h.draining.Err() != nil
}

// uncount records that w has left the line, and reports whether plain messages may go now.
func (h *Hub) uncount(w *waiter) bool {
	if w.msg.Plain {
		return false
	}
	h.waiting[w.msg.Topic]--
	if h.waiting[w.msg.Topic] > 0 {
		return false
	}
	delete(h.waiting, w.msg.Topic)
	return true
}

// serveLine gives the free slots to the oldest messages, and ends the wait of those that have no listener any more.
func (h *Hub) serveLine() {
	for again := len(h.line) > 0; again; {
		again = false
		h.line = slices.DeleteFunc(h.line, func(w *waiter) bool {
			if !h.endsWait(w) {
				return false
			}
			again = h.uncount(w) || again
			close(w.served)
			return true
		})
	}
}

// endsWait sets the results of w, unless it has to wait on.
func (h *Hub) endsWait(w *waiter) bool {
	if h.isRefused(&w.msg) {
		w.err = ErrStopping
		return true
	}
	l, busy := h.nextFree(&w.msg)
	switch {
	case busy:
		return false
	case w.ctx.Err() != nil:
		w.err = notBegun(w.ctx, w.msg)
	case l != nil:
		w.d, _ = h.assign(w.msg)
	}
	return true
}
