package agentconn

import (
	"container/list"
	"context"
	"sync"
)

// window limits the calls that a session has in flight, by count and by bytes. Further calls wait in order of arrival
// within their lane.
//
// A slow receiver must not fill the window, so a call is admitted only while its receiver's share is small compared with
// the free capacity. That share is the average of what the call's lane and its whole destination hold. One lane can thus
// use three quarters of the calls and half of the bytes. The first call of a lane counts only an eighth of its
// destination, so that it passes several slow topics, as the call of a handler must pass the calls that wait for it.
type window struct {
	mu           sync.Mutex
	free         load
	destinations map[destinationKey]*destination
	blocked      map[*destination]struct{} // those with waiting calls
}

// load is an amount of a window's capacity.
type load struct{ calls, bytes int }

func (l *load) add(calls, bytes int) {
	l.calls += calls
	l.bytes += bytes
}

// destinationKey identifies a type of frame and its node, group or map.
type destinationKey struct {
	kind, name string
	byOwner    bool // there is a lane for each owner key, so almost every call may be the first of its lane
}

// destination exists while it has lanes.
type destination struct {
	key     destinationKey
	held    load
	lanes   map[string]*lane // by topic
	blocked map[*lane]struct{}
}

// lane holds the calls for one topic of a destination. It exists while it has calls that are in flight or waiting.
type lane struct {
	destination *destination
	topic       string
	held        load
	waiters     list.List // of *waiter
}

type waiter struct {
	size     int
	admitted chan struct{}
}

func newWindow(capacity load) *window {
	return &window{free: capacity, destinations: make(map[destinationKey]*destination), blocked: make(map[*destination]struct{})}
}

// ticket is the capacity that one call holds until it is released.
type ticket struct {
	window *window
	lane   *lane
	size   int
}

// tryAcquire admits a call of size bytes if it does not have to wait.
func (w *window) tryAcquire(key destinationKey, topic string, size int) (ticket, bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	l := w.laneLocked(key, topic)
	ok := w.admitLocked(l, size)
	w.pruneLocked(l)
	return ticket{w, l, size}, ok
}

// acquire waits until a call of size bytes is admitted. It reports false if ctx is done or ended is closed first.
func (w *window) acquire(ctx context.Context, ended <-chan struct{}, key destinationKey, topic string, size int) (ticket, bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	l := w.laneLocked(key, topic)
	if w.admitLocked(l, size) {
		return ticket{w, l, size}, true
	}
	me, d := &waiter{size, make(chan struct{})}, l.destination
	element := l.waiters.PushBack(me)
	if d.blocked == nil {
		d.blocked = make(map[*lane]struct{})
	}
	d.blocked[l], w.blocked[d] = struct{}{}, struct{}{}

	w.mu.Unlock()
	select {
	case <-me.admitted:
	case <-ctx.Done():
	case <-ended:
	}
	w.mu.Lock()

	select {
	case <-me.admitted:
		return ticket{w, l, size}, true
	default:
	}
	l.waiters.Remove(element)
	w.wakeLaneLocked(l) // the next call may be smaller
	w.pruneLocked(l)
	return ticket{}, false
}

// release returns the ticket's capacity, and admits the waiting calls that now fit. It ignores the zero ticket.
func (t *ticket) release() {
	w := t.window
	if w == nil {
		return
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	w.chargeLocked(t.lane, -1, -t.size)
	w.pruneLocked(t.lane)
	for d := range w.blocked { // the random order of maps serves the lanes evenly
		for l := range d.blocked {
			if !w.fitsLocked(d, load{}, 0) {
				break // no lane of this destination can fit
			}
			w.wakeLaneLocked(l)
		}
		if w.free.calls == 0 {
			return
		}
	}
}

func (w *window) fitsLocked(d *destination, lane load, size int) bool {
	const callsPerFreeCall = 3
	share := load{(d.held.calls + lane.calls) / 2, (d.held.bytes + lane.bytes) / 2}
	if lane.calls == 0 && !d.key.byOwner {
		share = load{d.held.calls / 8, d.held.bytes / 8}
	}
	return share.calls < callsPerFreeCall*w.free.calls && share.bytes+size <= w.free.bytes
}

// admitLocked charges l for a new call if the call fits and would not overtake another.
func (w *window) admitLocked(l *lane, size int) bool {
	if l.waiters.Len() > 0 || !w.fitsLocked(l.destination, l.held, size) {
		return false
	}
	w.chargeLocked(l, 1, size)
	return true
}

func (w *window) wakeLaneLocked(l *lane) {
	d := l.destination
	for l.waiters.Len() > 0 {
		first := l.waiters.Front().Value.(*waiter)
		if !w.fitsLocked(d, l.held, first.size) {
			return
		}
		l.waiters.Remove(l.waiters.Front())
		w.chargeLocked(l, 1, first.size)
		close(first.admitted)
	}
	delete(d.blocked, l)
	if len(d.blocked) == 0 {
		delete(w.blocked, d)
	}
}

func (w *window) chargeLocked(l *lane, calls, bytes int) {
	w.free.add(-calls, -bytes)
	l.held.add(calls, bytes)
	l.destination.held.add(calls, bytes)
}

func (w *window) laneLocked(key destinationKey, topic string) *lane {
	d := w.destinations[key]
	if d == nil {
		d = &destination{key: key, lanes: make(map[string]*lane)}
		w.destinations[key] = d
	}
	l := d.lanes[topic]
	if l == nil {
		l = &lane{destination: d, topic: topic}
		d.lanes[topic] = l
	}
	return l
}

// pruneLocked forgets l and its destination if they are unused.
func (w *window) pruneLocked(l *lane) {
	if l.held.calls > 0 || l.waiters.Len() > 0 {
		return
	}
	d := l.destination
	delete(d.lanes, l.topic)
	if len(d.lanes) == 0 {
		delete(w.destinations, d.key)
	}
}
