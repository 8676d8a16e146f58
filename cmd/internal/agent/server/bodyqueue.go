package server

import (
	"container/list"
	"context"
	"sync"
)

// bodyQueue bounds the memory of large message bodies at the control socket. A call that does not fit waits before
// its body is read.
//
// A destination may hold no more memory than remains free, so a frozen destination takes at most half of the limit. A
// flow that holds no memory is checked against twice the limit. Its first call can therefore overtake slow
// destinations, and a handler's own call can overtake the requests that are waiting for that handler.
type bodyQueue struct {
	limit int

	mu    sync.Mutex
	used  int
	held  map[destination]int
	flows map[flowKey]*flow
}

// A destination groups the calls that would all be slowed by the same receiver.
type destination struct{ kind, node string }

// A flowKey groups the calls that are admitted in arrival order.
type flowKey struct {
	destination destination
	node, topic string
}

type flow struct {
	flowKey
	held    int
	waiting list.List // of *bodyWaiter
}

type bodyWaiter struct {
	size     int
	admitted chan struct{}
}

func newBodyQueue(limit int) *bodyQueue {
	return &bodyQueue{limit: limit, held: make(map[destination]int), flows: make(map[flowKey]*flow)}
}

func (q *bodyQueue) reserve(ctx context.Context, key flowKey, size int) (release func(), err error) {
	w := &bodyWaiter{size: size, admitted: make(chan struct{})}
	q.mu.Lock()
	f := q.flows[key]
	if f == nil {
		f = &flow{flowKey: key}
		q.flows[key] = f
	}
	entry := f.waiting.PushBack(w)
	q.admitLocked(f)
	q.mu.Unlock()

	select {
	case <-w.admitted:
	case <-ctx.Done():
	}

	q.mu.Lock()
	defer q.mu.Unlock()
	select {
	case <-w.admitted:
		return func() { q.release(f, size) }, nil
	default:
		f.waiting.Remove(entry)
		q.admitLocked(f)
		return nil, ctx.Err()
	}
}

func (q *bodyQueue) release(f *flow, size int) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.chargeLocked(f, -size)
	for _, other := range q.flows { // random iteration order gives the flows a fair share
		q.admitLocked(other)
	}
}

func (q *bodyQueue) admitLocked(f *flow) {
	for f.waiting.Len() > 0 {
		w := f.waiting.Front().Value.(*bodyWaiter)
		limit := q.limit
		if f.held == 0 {
			limit *= 2
		}
		if q.held[f.destination]+w.size > limit-q.used {
			return
		}
		q.chargeLocked(f, w.size)
		f.waiting.Remove(f.waiting.Front())
		close(w.admitted)
	}
	if f.held == 0 {
		delete(q.flows, f.flowKey)
	}
}

func (q *bodyQueue) chargeLocked(f *flow, size int) {
	q.used += size
	f.held += size
	if q.held[f.destination] += size; q.held[f.destination] == 0 {
		delete(q.held, f.destination)
	}
}
