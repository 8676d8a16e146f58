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
	// stallTimeout is how long a client may move no bytes before it counts as stalled.
	stallTimeout = 30 * time.Second

	// reviewInterval is how often a full largePool looks for stalled clients.
	reviewInterval = time.Second
)

// largePool bounds the large frames of one use, for a crowd of remote clients. A budget never refuses an empty account,
// so by itself it would allow a megabyte for each of thousands.
//
// Frames wait for their places in the order of their arrival. Stalled clients may keep half of the room for any time.
// Those beyond it are evicted when a frame finds no place.
type largePool struct {
	limit int
	seed  maphash.Seed
	first chan struct{} // has an element while a frame is the first in line
	freed chan struct{} // wakes that one; buffered

	mu           sync.Mutex // comes after output.mu and replyBuffer.mu
	memory       budget.Account
	reservations map[*reservation]struct{}
	byHash       map[uint64]*allocation // those with a body
	growing      []*growth              // those that wait, the oldest first
	reviewed     time.Time
}

// allocation is what takes up room. Places for equal bodies share one.
type allocation struct {
	size int
	body []byte // nil if the holder has the memory
	hash uint64
	refs int
}

// reservation is one frame's claim on a load.
type reservation struct {
	*allocation
	pool   *largePool
	holder *holder
	taken  time.Time
}

// holder is what the rooms know of a session.
type holder struct {
	heartbeat    *heartbeat
	began        time.Time
	lastProgress atomic.Int64  // the time.Duration after began at which the client last moved bytes
	hasJobs      atomic.Bool   // it has had a listener or subscription that answers
	evicted      chan struct{} // has an element once the session is to end; buffered
}

func newHolder(p *heartbeat) *holder {
	return &holder{heartbeat: p, began: time.Now(), evicted: make(chan struct{}, 1)}
}

func (h *holder) noteProgress() { h.lastProgress.Store(int64(time.Since(h.began))) }

// stalledFor returns how long the client has kept p without moving bytes.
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

// allocationFor returns the load for a body that is only lent. The place for it has a copy.
func (r *largePool) allocationFor(body []byte) allocation {
	return allocation{size: len(body), body: body, hash: maphash.Bytes(r.seed, body)}
}

func (r *largePool) used() int {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.memory.Held()
}

// take waits for a place. It returns nil if ctx ends first.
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

// takeNow returns a place without regard to the line, or nil if the room is full.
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

// evictLocked ends the stalled sessions that do not fit into so many bytes.
func (r *largePool) evictLocked(allowed int) {
	spared := make(map[*allocation]bool)
	for _, p := range r.stalledLocked() {
		switch {
		case spared[p.allocation]: // it costs nothing more
		case p.size <= allowed:
			allowed -= p.size
			spared[p.allocation] = true
		default:
			p.releaseLocked()
			notify(p.holder.evicted)
		}
	}
}

// stalledLocked returns the places of stalled clients: first those of workers, whose jobs may be what keeps them
// from reading, and then the others, each with the latest to stall first.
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

// release frees p, unless an eviction has.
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

// notify puts an element into a buffered channel, unless it has one.
func notify(c chan<- struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}
