package session

import (
	"bytes"
	"cmp"
	"context"
	"hash/maphash"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/parley-mesh/parley/internal/limit/budget"
)

const (
	// stallTimeout is how long a client may transfer no bytes before it counts as stalled.
	stallTimeout = 30 * time.Second

	reviewInterval = time.Second
)

// A largePool limits the total memory of one kind of large frame when there are many remote clients. A budget.Budget
// alone is not enough, because it always admits a client's first frame. That would allow a megabyte for each of
// thousands of clients.
//
// Frames get their reservations in arrival order. Stalled clients may keep half of the pool indefinitely. When a frame
// does not fit, stalled clients are evicted until they hold no more than half.
type largePool struct {
	limit int
	seed  maphash.Seed
	first chan struct{} // semaphore held by the frame at the head of the queue
	freed chan struct{} // wakes the frame at the head of the queue; buffered

	mu           sync.Mutex // acquired after output.mu and replyBuffer.mu
	memory       budget.Account
	reservations map[*reservation]struct{}
	byHash       map[uint64]*allocation // allocations that have a body
	growing      []*growth              // pending requests to grow, oldest first
	reviewed     time.Time
}

// An allocation is memory charged to a pool. Reservations for equal bodies share one allocation.
type allocation struct {
	size int
	body []byte // nil if the holder owns the memory
	hash uint64
	refs int
}

// A reservation is one frame's reference to an allocation.
type reservation struct {
	*allocation
	pool   *largePool
	holder *holder
	taken  time.Time
}

// A holder is the state of a session that the pools need for eviction.
type holder struct {
	heartbeat    *heartbeat
	began        time.Time
	lastProgress atomic.Int64  // when the client last transferred bytes, as a time.Duration since began
	hasJobs      atomic.Bool   // the session has had a listener or subscription that answers messages
	evicted      chan struct{} // signalled when the session must close; buffered
}

func newHolder(p *heartbeat) *holder {
	return &holder{heartbeat: p, began: time.Now(), evicted: make(chan struct{}, 1)}
}

func (h *holder) noteProgress() { h.lastProgress.Store(int64(time.Since(h.began))) }

func (p *reservation) stalledFor() time.Duration {
	h := p.holder
	if h.heartbeat.reader.Load() == awaitsMemory {
		return 0
	}
	return min(time.Since(p.taken), time.Since(h.began)-time.Duration(h.lastProgress.Load()))
}

func newLargePool(in *budget.Budget, limit int) *largePool {
	return &largePool{
		limit: limit, seed: maphash.MakeSeed(), first: make(chan struct{}, 1), freed: make(chan struct{}, 1),
		memory: in.Account(0), reservations: make(map[*reservation]struct{}), byHash: make(map[uint64]*allocation),
	}
}

// allocationFor returns an allocation request for body. The pool copies body when it grants the request.
func (r *largePool) allocationFor(body []byte) allocation {
	return allocation{size: len(body), body: body, hash: maphash.Bytes(r.seed, body)}
}

func (r *largePool) used() int {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.memory.Held()
}

func (r *largePool) take(ctx context.Context, h *holder, wanted allocation) *reservation {
	select {
	case r.first <- struct{}{}:
		defer func() { <-r.first }()
	case <-ctx.Done():
		return nil
	}
	for {
		if p := r.takeNow(h, wanted); p != nil {
			return p
		}
		select {
		case <-r.freed:
		case <-time.After(reviewInterval):
		case <-ctx.Done():
			return nil
		}
	}
}

func (r *largePool) takeNow(h *holder, wanted allocation) *reservation {
	r.mu.Lock()
	defer r.mu.Unlock()
	l := r.byHash[wanted.hash]
	if l == nil || !bytes.Equal(l.body, wanted.body) {
		if !r.makeSpaceLocked(wanted.size) {
			return nil
		}
		r.memory.Force(wanted.size)
		l = &allocation{size: wanted.size, body: bytes.Clone(wanted.body), hash: wanted.hash}
		if l.body != nil {
			r.byHash[l.hash] = l
		}
	}
	return r.addLocked(h, l)
}

func (r *largePool) addLocked(h *holder, l *allocation) *reservation {
	l.refs++
	p := &reservation{allocation: l, pool: r, holder: h, taken: time.Now()}
	r.reservations[p] = struct{}{}
	return p
}

func (r *largePool) makeSpaceLocked(size int) bool {
	fits := func() bool { return r.memory.Held() == 0 || r.memory.Held()+size <= r.limit }
	if !fits() && time.Since(r.reviewed) >= reviewInterval {
		r.reviewed = time.Now()
		r.evictLocked(min(r.limit/2, r.limit-size))
	}
	return fits()
}

// evictLocked evicts stalled sessions until the remaining ones hold at most allowed bytes.
func (r *largePool) evictLocked(allowed int) {
	spared := make(map[*allocation]bool)
	for _, p := range r.stalledLocked() {
		switch {
		case spared[p.allocation]: // shares an allocation that is already counted
		case p.size <= allowed:
			allowed -= p.size
			spared[p.allocation] = true
		default:
			p.releaseLocked()
			notify(p.holder.evicted)
		}
	}
}

// stalledLocked returns the reservations of stalled clients, in the order in which to spare them. Workers come first,
// because their jobs may be what keeps them from reading. Within each class, the most recently stalled come first.
func (r *largePool) stalledLocked() []*reservation {
	workers, others := make(map[*reservation]time.Duration), make(map[*reservation]time.Duration)
	for p := range r.reservations {
		switch stalled := p.stalledFor(); {
		case stalled < stallTimeout:
		case p.holder.hasJobs.Load():
			workers[p] = stalled
		default:
			others[p] = stalled
		}
	}
	sorted := func(stalled map[*reservation]time.Duration) []*reservation {
		return slices.SortedFunc(maps.Keys(stalled), func(a, b *reservation) int { return cmp.Compare(stalled[a], stalled[b]) })
	}
	return append(sorted(workers), sorted(others)...)
}

// release frees p, unless an eviction has already done so.
func (p *reservation) release() {
	p.pool.mu.Lock()
	defer p.pool.mu.Unlock()
	p.releaseLocked()
}

func (p *reservation) releaseLocked() {
	r := p.pool
	if _, isHeld := r.reservations[p]; !isHeld {
		return
	}
	delete(r.reservations, p)
	p.refs--
	if p.refs == 0 {
		delete(r.byHash, p.hash)
		r.memory.Release(p.size)
		r.growing = slices.DeleteFunc(r.growing, (*growth).tryLocked)
		notify(r.freed)
	}
}

func notify(c chan<- struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}
