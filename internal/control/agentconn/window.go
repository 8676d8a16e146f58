package agentconn

import (
	"container/list"
	"context"
	"sync"

	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/control/frame"
)

// window limits the calls that a session has in flight, by count and by bytes. Further calls wait in a FIFO lane for
// their destination and topic.
//
// To keep a slow receiver from filling the window, a call is admitted only while its share is small compared with the
// free capacity. The share is the average of the capacity used by the call's lane and by its whole destination. One
// lane can thus use three quarters of the calls and half of the bytes.
//
// A call whose lane has nothing else in flight is a "first call". Its share counts only the destination's other first
// calls, so that slow topics do not block other topics. Otherwise a handler that calls another topic on its own node
// could wait behind the calls that are waiting for that handler.
//
// Admission depends only on the calls in flight, so other lanes need to be woken only on a release.
type window struct {
	maxCalls int

	mu           sync.Mutex
	free         load
	destinations map[destinationKey]*destination
	blocked      map[*destination]struct{} // destinations with waiting calls
}

type load struct{ calls, bytes int }

func (l *load) add(calls, bytes int) {
	l.calls += calls
	l.bytes += bytes
}

const (
	largestCall = api.MaxMessage + frame.Overhead

	// headroom keeps medium calls from starving a large one. Where possible, a call is admitted only if headroom times
	// its size is free, or enough for the largest call.
	headroom = 64

	// usedPerFree limits a share to this multiple of the free call slots, which is three quarters of all slots at most.
	// For first calls, the same ratio also applies to bytes.
	usedPerFree = 3

	// These constants bound the work that a release does. A lane has at most one first call, so maxLanes also limits
	// the first calls.
	maxLanes  = 64 // per destination; all further topics share one more lane
	maxProbes = 64 // a release stops searching after it has found this many lanes that remain blocked
)

type route struct {
	destination destinationKey
	lane        laneKey
}

// destinationKey identifies a node, group or map. kind is the frame type, or empty for direct messages; see routeOf.
type destinationKey struct{ kind, name string }

// laneKey identifies a type of frame and its topic. The zero value is the shared lane.
type laneKey struct{ kind, topic string }

// A destination exists while it has lanes.
type destination struct {
	key     destinationKey
	held    load
	first   load // the part of held that belongs to first calls
	lanes   map[laneKey]*lane
	blocked map[*lane]struct{}
}

// A lane exists while it has calls that are in flight or waiting.
type lane struct {
	destination *destination
	key         laneKey
	held        load
	waiters     list.List // of *waiter
}

type waiter struct {
	size     int
	ticket   ticket // set before admitted is closed
	admitted chan struct{}
}

func newWindow(capacity load) *window {
	return &window{
		maxCalls:     capacity.calls,
		free:         capacity,
		destinations: make(map[destinationKey]*destination),
		blocked:      make(map[*destination]struct{}),
	}
}

// ticket is the capacity that one call holds until it is released.
type ticket struct {
	window *window
	lane   *lane
	size   int
	first  bool
}

func (w *window) tryAcquire(to route, size int) (ticket, bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	l := w.laneLocked(to)
	defer w.pruneLocked(l)
	return w.admitLocked(l, size)
}

// acquire blocks until the window has capacity for size bytes. It returns false if ctx is done first, or if the channel
// ended is closed.
func (w *window) acquire(ctx context.Context, ended <-chan struct{}, to route, size int) (ticket, bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	l := w.laneLocked(to)
	if t, ok := w.admitLocked(l, size); ok {
		return t, true
	}
	me, d := &waiter{size: size, admitted: make(chan struct{})}, l.destination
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
		return me.ticket, true
	default:
	}
	l.waiters.Remove(element)
	w.wakeLaneLocked(l) // the next waiting call may be small enough to fit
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
	t.chargeLocked(-1)
	w.pruneLocked(t.lane)
	own, probes := t.lane.destination, 0
	for d := range w.blocked { // random map order keeps this fair among destinations and lanes
		if w.free.calls == 0 || probes >= maxProbes {
			break
		}
		w.wakeDestinationLocked(d)
		probes += len(d.blocked)
	}
	// The loop may have stopped before the ticket's own destination. Wake that destination now, because this may be the
	// last release.
	if probes >= maxProbes {
		w.wakeDestinationLocked(own)
	}
}

func (w *window) wakeDestinationLocked(d *destination) {
	for l := range d.blocked {
		w.wakeLaneLocked(l)
	}
}

func (w *window) fitsLocked(l *lane, size int) bool {
	if l.held.calls == 0 {
		share := l.destination.first
		needed := min(
			share.bytes/usedPerFree+largestCall, // enough for the largest call
			headroom*size,                       // lets small calls continue when large ones have used up the share
			share.bytes+size,                    // requiring more would make the call wait for other destinations
		)
		return share.calls < usedPerFree*w.free.calls && needed <= w.free.bytes
	}
	all := l.destination.held
	share := load{(all.calls + l.held.calls) / 2, (all.bytes + l.held.bytes) / 2}
	if share.calls >= usedPerFree*w.free.calls {
		return false
	}
	if size <= w.free.bytes/w.maxCalls {
		return true // calls this small hit the call limit before the byte limit
	}
	return share.bytes+min(headroom*size, largestCall) <= w.free.bytes
}

func (w *window) admitLocked(l *lane, size int) (ticket, bool) {
	if l.waiters.Len() > 0 || !w.fitsLocked(l, size) {
		return ticket{}, false
	}
	return w.issueLocked(l, size), true
}

func (w *window) wakeLaneLocked(l *lane) {
	d := l.destination
	for l.waiters.Len() > 0 {
		next := l.waiters.Front().Value.(*waiter)
		if !w.fitsLocked(l, next.size) {
			return
		}
		l.waiters.Remove(l.waiters.Front())
		next.ticket = w.issueLocked(l, next.size)
		close(next.admitted)
	}
	delete(d.blocked, l)
	if len(d.blocked) == 0 {
		delete(w.blocked, d)
	}
}

func (w *window) issueLocked(l *lane, size int) ticket {
	t := ticket{window: w, lane: l, size: size, first: l.held.calls == 0}
	t.chargeLocked(1)
	return t
}

// chargeLocked takes the ticket's capacity from the window if calls is 1, and returns it if calls is -1.
func (t *ticket) chargeLocked(calls int) {
	bytes, d := calls*t.size, t.lane.destination
	t.window.free.add(-calls, -bytes)
	t.lane.held.add(calls, bytes)
	d.held.add(calls, bytes)
	if t.first {
		d.first.add(calls, bytes)
	}
}

func (w *window) laneLocked(to route) *lane {
	d := w.destinations[to.destination]
	if d == nil {
		d = &destination{key: to.destination, lanes: make(map[laneKey]*lane)}
		w.destinations[d.key] = d
	}
	key := to.lane
	if len(d.lanes) >= maxLanes && d.lanes[key] == nil {
		key = laneKey{}
	}
	l := d.lanes[key]
	if l == nil {
		l = &lane{destination: d, key: key}
		d.lanes[key] = l
	}
	return l
}

func (w *window) pruneLocked(l *lane) {
	if l.held.calls > 0 || l.waiters.Len() > 0 {
		return
	}
	d := l.destination
	delete(d.lanes, l.key)
	if len(d.lanes) == 0 {
		delete(w.destinations, d.key)
	}
}
