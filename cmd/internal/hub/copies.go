package hub

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/parley-mesh/parley/cmd/internal/api"
)

// stallTime is how long a push waits for a printing listener that is full and confirms nothing.
const stallTime = time.Second

// awaitCopyRoom releases h.mu while a printing listener of the push m is full, and works off its queue. So it
// slows the sender down, as a handler would. One that has stalled is passed over until it confirms again.
func (h *Hub) awaitCopyRoom(ctx context.Context, m *api.Message) {
	for ctx.Err() == nil {
		i := slices.IndexFunc(h.listeners, func(l *listener) bool {
			return !l.opts.Answer && !l.opts.Watch && !l.stalled && l.isFull(len(m.Body)) && l.wants(m.Topic) && h.serves(l, m.Group)
		})
		if i < 0 {
			return
		}
		h.awaitProgress(ctx, h.listeners[i])
	}
}

// awaitProgress releases h.mu until l has confirmed a message or ended, or else marks it as stalled.
func (h *Hub) awaitProgress(ctx context.Context, l *listener) {
	ctx, cancel := context.WithTimeoutCause(ctx, stallTime, errLagging)
	defer cancel()
	for before := l.bytes; l.bytes >= before && !l.gone; {
		if err := h.awaitChange(ctx); err != nil {
			l.stalled = errors.Is(err, errLagging)
			return
		}
	}
}

// AwaitPushes waits until the printing listeners have confirmed their pushes, which count as handled once they are
// queued here. It returns how many listeners still have some when ctx ends.
func (h *Hub) AwaitPushes(ctx context.Context) (unfinished int) {
	h.mu.Lock()
	defer h.mu.Unlock()
	for {
		unfinished = 0
		for _, l := range h.listeners {
			if l.holdsPush() {
				unfinished++
			}
		}
		if unfinished == 0 || ctx.Err() != nil {
			return unfinished
		}
		_ = h.awaitChange(ctx)
	}
}

// holdsPush reports whether l prints, and has a push that no listener has confirmed.
func (l *listener) holdsPush() bool {
	if l.opts.Answer || l.opts.Watch {
		return false
	}
	isOpen := func(d *delivery) bool { return d.msg.Kind == api.KindPush && !d.copies.confirmed }
	for _, d := range l.given {
		if isOpen(d) {
			return true
		}
	}
	return slices.ContainsFunc(l.queue, isOpen)
}
