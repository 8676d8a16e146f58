package dial

import (
	"context"
	"net/netip"
	"slices"
	"sync"
	"time"
)

// initialRelayedDials is how many dials a relay starts for its callers before the address has answered any.
const initialRelayedDials = 4

// window limits the concurrent dials of one address, so that the retries of links, call-backs and relayed callers do
// not add up at a host that drops SYNs. Like TCP's congestion window, it shrinks to one dial when a dial is overdue,
// and grows by one with each answer. It is forgotten soon after the last dial.
type window struct {
	users int // calls of connect; guarded by Dialer.mu

	mu          sync.Mutex
	size, used  int
	waiting     []chan struct{} // the newest is served first, because its caller has the most time left
	hasShrunk   bool
	relayed     int  // dials for other nodes so far
	isThrottled bool // see Dialer.throttle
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

// leaveWindow keeps the window for a while, because callers that have failed together also return together.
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

// throttle slows the dials of a silent address until it answers. No dial then outlives its slot, and the next one
// starts redialGap after the last SYN.
func (d *Dialer) throttle(addr netip.AddrPort) {
	d.mu.Lock()
	w := d.windows[addr]
	d.mu.Unlock()
	if w != nil {
		w.update(func() { w.isThrottled = w.hasShrunk })
	}
}

// slot is the permission for one dial.
type slot struct {
	isThrottled bool
	release     func(isAnswered bool)
}

// acquire waits for a slot. Until a dial has been overdue, this node's own dials are not counted, so that a burst is
// not slowed, and one lost SYN delays no other dial.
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

// startSlot calls free when the dial is answered, or when the next SYN is due.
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
			// The kernel has repeated the SYN, and expire counts the gap from there.
		default:
			expire.Reset(gap - took) // impatient callers must not speed up the dials
		}
	}
	return slot{isThrottled, release}
}

// update applies a change, and grants the slots that are free afterwards.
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
