package dial

import (
	"context"
	"net/netip"
	"slices"
	"sync"
	"time"
)

// initialRelayedDials is how many dials to one address a relay starts for other nodes before the window applies.
const initialRelayedDials = 4

// window limits the concurrent dials to one address, so that retries do not pile up at a host that drops SYNs. Like
// TCP's congestion window, it shrinks to one dial when a dial is overdue, and grows by one with each response. It is
// discarded soon after the last dial.
type window struct {
	users int // number of connect calls; guarded by Dialer.mu

	mu          sync.Mutex
	size, used  int
	waiting     []chan struct{} // the newest is served first, because its caller has the most time left
	hasShrunk   bool
	relayed     int // number of dials made for other nodes
	isThrottled bool
}

func newWindow() *window { return &window{size: 1} }

func (d *Dialer) enterWindow(addr netip.AddrPort) *window {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.windows[addr] == nil {
		d.windows[addr] = newWindow()
	}
	d.windows[addr].users++
	return d.windows[addr]
}

// leaveWindow releases a window after a delay, because callers that fail together also retry together.
func (d *Dialer) leaveWindow(addr netip.AddrPort) {
	time.AfterFunc(redialGap, func() {
		d.mu.Lock()
		defer d.mu.Unlock()
		d.windows[addr].users--
		if d.windows[addr].users == 0 {
			delete(d.windows, addr)
		}
	})
}

// throttle slows down the dials to an unresponsive address until it responds. Each dial then times out after about
// redialGap, and the next one starts redialGap after the last SYN.
func (d *Dialer) throttle(addr netip.AddrPort) {
	d.mu.Lock()
	w := d.windows[addr]
	d.mu.Unlock()
	if w != nil {
		w.update(func() { w.isThrottled = w.hasShrunk })
	}
}

type slot struct {
	isThrottled bool
	release     func(isAnswered bool)
}

// acquire waits for a slot. This node's own dials are not limited until some dial has been overdue, so that bursts
// are not slowed and a single lost SYN delays no other dial.
func (w *window) acquire(ctx context.Context, q Request, overdue time.Duration) (slot, error) {
	granted, isCounted := make(chan struct{}), false
	w.update(func() {
		if q.use == forRelay {
			w.relayed++
		}
		isCounted = w.hasShrunk || q.use == forRelay && w.relayed > initialRelayedDials
		switch {
		case !isCounted:
			close(granted)
		case q.isCallBack:
			w.waiting = slices.Insert(w.waiting, 0, granted)
		default:
			w.waiting = append(w.waiting, granted)
		}
	})
	free := sync.OnceFunc(func() {
		w.update(func() {
			if i := slices.Index(w.waiting, granted); i >= 0 {
				w.waiting = slices.Delete(w.waiting, i, i+1)
			} else if isCounted {
				w.used--
			}
		})
	})
	select {
	case <-granted:
	case <-ctx.Done():
	}
	if ctx.Err() != nil {
		free()
		return slot{}, ctx.Err()
	}
	return w.startSlot(overdue, free), nil
}

// startSlot returns a slot that calls free when its dial gets a response, or when the next SYN is due.
func (w *window) startSlot(overdue time.Duration, free func()) slot {
	w.mu.Lock()
	isThrottled := w.isThrottled
	w.mu.Unlock()
	gap := synGap
	if isThrottled {
		gap = redialGap
	}
	begun := time.Now()
	shrink := time.AfterFunc(overdue, func() { w.update(func() { w.size, w.hasShrunk = 1, true }) })
	expire := time.AfterFunc(synGap+gap, free)
	release := func(isAnswered bool) {
		shrink.Stop()
		switch took := time.Since(begun); {
		case isAnswered:
			expire.Stop()
			w.update(func() { w.size, w.isThrottled = w.size+1, false })
			free()
		case isThrottled && took > synGap:
			// The kernel has retransmitted the SYN, and expire already measures the gap from then.
		default:
			expire.Reset(gap - took) // callers that give up early must not increase the dial rate
		}
	}
	return slot{isThrottled, release}
}

func (w *window) update(change func()) {
	w.mu.Lock()
	defer w.mu.Unlock()
	change()
	for last := len(w.waiting) - 1; last >= 0 && w.used < w.size; last-- {
		close(w.waiting[last])
		w.waiting = w.waiting[:last]
		w.used++
	}
}
