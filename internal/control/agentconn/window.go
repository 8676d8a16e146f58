package agentconn

import (
	"container/list"
	"context"
	"sync"

	"github.com/parley-mesh/parley/internal/await"
)

// window limits the calls that a session has in flight, by count and by bytes. Further calls wait in a FIFO lane for
// their destination and topic.
//
// Nobody may hold more bytes than remain free, or more than usedPerFree times the calls. For a destination, "free" refers
// to the window. For a lane, it refers to what its destination may still take. A slow node therefore leaves room for other
// nodes, and a slow topic for the other topics of its node.
//
// An idle lane may take its destination further, up to idleUsedPerFree times what is free. Otherwise a handler that calls
// another topic of its own node could wait behind the calls that are waiting for that handler.
type window struct {
	isShared bool // the rule applies; otherwise one lane may fill the window

	mu           sync.Mutex
	free         load
	destinations map[destinationKey]*destination
	lanes        map[route]*lane
	blocked      map[*destination]struct{} // destinations with waiting calls
}

const (
	usedPerFree     = 3
	idleUsedPerFree = 5
)

type load struct{ calls, bytes int }

func (l *load) add(calls, bytes int) {
	l.calls += calls
	l.bytes += bytes
}

type route struct {
	destination destinationKey
	kind, topic string
}

// destinationKey identifies a node, group or map. kind is the frame type, or empty for direct messages; see routeOf.
type destinationKey struct{ kind, name string }

// A destination exists while it has lanes.
type destination struct {
	held    load
	lanes   int
	blocked map[*lane]struct{}
}

// A lane exists while it has calls that are in flight or waiting.
type lane struct {
	route       route
	destination *destination
	held        load
	waiters     list.List // of *waiter
}

type waiter struct {
	size     int
	admitted chan struct{}
}

// ticket is the capacity that one call holds until it is released.
type ticket struct {
	window *window
	lane   *lane
	size   int
}

func newWindow(capacity load, isShared bool) *window {
	return &window{
		isShared: isShared, free: capacity,
		destinations: make(map[destinationKey]*destination), lanes: make(map[route]*lane), blocked: make(map[*destination]struct{}),
	}
}

func (w *window) fitsLocked(l *lane, size int) bool {
	held, free := l.destination.held, w.free
	switch {
	case free.calls == 0 || size > free.bytes:
		return false
	case !w.isShared:
		return true
	case l.held.calls == 0:
		return held.calls/idleUsedPerFree < free.calls && (held.bytes+size)/idleUsedPerFree <= free.bytes-size
	}
	room := load{(usedPerFree*free.calls - held.calls) / (usedPerFree + 1), (free.bytes - held.bytes) / 2}
	return l.held.calls < usedPerFree*room.calls && l.held.bytes+size <= room.bytes
}

func (w *window) tryAcquire(to route, size int) (ticket, bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	l := w.laneLocked(to)
	if l.waiters.Len() > 0 || !w.fitsLocked(l, size) {
		w.pruneLocked(l)
		return ticket{}, false
	}
	w.chargeLocked(l, 1, size)
	return ticket{w, l, size}, true
}

// acquire blocks until the window has capacity for size bytes. It returns false if ctx is done first, or if the channel
// ended is closed.
func (w *window) acquire(ctx context.Context, ended <-chan struct{}, to route, size int) (ticket, bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	l, me := w.laneLocked(to), &waiter{size: size, admitted: make(chan struct{})}
	element, d := l.waiters.PushBack(me), l.destination
	if d.blocked == nil {
		d.blocked = make(map[*lane]struct{})
	}
	d.blocked[l], w.blocked[d] = struct{}{}, struct{}{}
	w.wakeLocked(l)

	w.mu.Unlock()
	select {
	case <-me.admitted:
	case <-ctx.Done():
	case <-ended:
	}
	w.mu.Lock()

	if await.IsClosed(me.admitted) {
		return ticket{w, l, size}, true
	}
	l.waiters.Remove(element)
	w.wakeLocked(l) // the next waiting call may be small enough to fit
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
	for d := range w.blocked { // random map order keeps this fair among destinations and lanes
		if w.free.calls == 0 {
			break
		}
		for l := range d.blocked {
			if w.isShared && d.held.calls/idleUsedPerFree >= w.free.calls { // no lane of d fits
				break
			}
			w.wakeLocked(l)
		}
	}
}

// wakeLocked admits the waiting calls of l, for as long as they fit.
func (w *window) wakeLocked(l *lane) {
	for l.waiters.Len() > 0 {
		next := l.waiters.Front().Value.(*waiter)
		if !w.fitsLocked(l, next.size) {
			return
		}
		l.waiters.Remove(l.waiters.Front())
		w.chargeLocked(l, 1, next.size)
		close(next.admitted)
	}
	delete(l.destination.blocked, l)
	if len(l.destination.blocked) == 0 {
		delete(w.blocked, l.destination)
	}
}

func (w *window) chargeLocked(l *lane, calls, bytes int) {
	w.free.add(-calls, -bytes)
	l.held.add(calls, bytes)
	l.destination.held.add(calls, bytes)
}

func (w *window) laneLocked(to route) *lane {
	if l := w.lanes[to]; l != nil {
		return l
	}
	d := w.destinations[to.destination]
	if d == nil {
		d = new(destination)
		w.destinations[to.destination] = d
	}
	d.lanes++
	l := &lane{route: to, destination: d}
	w.lanes[to] = l
	return l
}

func (w *window) pruneLocked(l *lane) {
	if l.held.calls > 0 || l.waiters.Len() > 0 {
		return
	}
	delete(w.lanes, l.route)
	l.destination.lanes--
	if l.destination.lanes == 0 {
		delete(w.destinations, l.route.destination)
	}
}
