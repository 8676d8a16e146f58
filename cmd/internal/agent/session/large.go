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
	// stallTime is how long a client may move no bytes before it counts as stalled.
	stallTime = 30 * time.Second

	// reviewTime is how often a full largeRoom looks for stalled clients.
	reviewTime = time.Second
)

// largeRoom bounds the large frames of one use, for a crowd of remote clients. A budget never refuses an empty account,
// so by itself it would allow a megabyte for each of thousands.
//
// Frames wait for their places in the order of their arrival. Stalled clients may keep half of the room for any time.
// Those beyond it are evicted when a frame finds no place.
type largeRoom struct {
	limit int
	seed  maphash.Seed
	first chan struct{} // has an element while a frame is the first in line
	freed chan struct{} // wakes that one; buffered

	mu       sync.Mutex // comes after output.mu and replyBuffer.mu
	memory   budget.Account
	places   map[*place]struct{}
	byHash   map[uint64]*load // those with a body
	growing  []*growth        // those that wait, the oldest first
	reviewed time.Time
}

// load is what takes up room. Places for equal bodies share one.
type load struct {
	size   int
	body   []byte // nil if the holder has the memory
	hash   uint64
	places int
}

// place is one frame's claim on a load.
type place struct {
	*load
	room   *largeRoom
	holder *holder
	taken  time.Time
}

// holder is what the rooms know of a session.
type holder struct {
	heartbeat *heartbeat
	began     time.Time
	moved     atomic.Int64  // the time.Duration after began at which the client last moved bytes
	hasJobs   atomic.Bool   // it has had a listener or subscription that answers
	evicted   chan struct{} // has an element once the session is to end; buffered
}

func newHolder(p *heartbeat) *holder {
	return &holder{heartbeat: p, began: time.Now(), evicted: make(chan struct{}, 1)}
}

func (h *holder) noteMove() { h.moved.Store(int64(time.Since(h.began))) }

// stalledFor returns how long the client has kept p without moving bytes.
func (p *place) stalledFor() time.Duration {
	h := p.holder
	if h.heartbeat.reader.Load() == awaitsRoom {
		return 0
	}
	return min(time.Since(p.taken), time.Since(h.began)-time.Duration(h.moved.Load()))
}

func newLargeRoom(in *budget.Budget, limit int) *largeRoom {
	return &largeRoom{
		limit: limit, seed: maphash.MakeSeed(), first: make(chan struct{}, 1), freed: make(chan struct{}, 1),
		memory: in.Account(0), places: make(map[*place]struct{}), byHash: make(map[uint64]*load),
	}
}

// loadOf returns the load for a body that is only lent. The place for it has a copy.
func (r *largeRoom) loadOf(body []byte) load {
	return load{size: len(body), body: body, hash: maphash.Bytes(r.seed, body)}
}

func (r *largeRoom) used() int {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.memory.Held()
}

// take waits for a place. It returns nil if ctx ends first.
func (r *largeRoom) take(ctx context.Context, h *holder, wanted load) *place {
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
		case <-time.After(reviewTime):
		case <-ctx.Done():
			return nil
		}
	}
}

// takeNow returns a place without regard to the line, or nil if the room is full.
func (r *largeRoom) takeNow(h *holder, wanted load) *place {
	r.mu.Lock()
	defer r.mu.Unlock()
	l := r.byHash[wanted.hash]
	if l == nil || !bytes.Equal(l.body, wanted.body) {
		if !r.makeRoomLocked(wanted.size) {
			return nil
		}
		r.memory.Force(wanted.size)
		l = &load{size: wanted.size, body: bytes.Clone(wanted.body), hash: wanted.hash}
		if l.body != nil {
			r.byHash[l.hash] = l
		}
	}
	return r.addLocked(h, l)
}

func (r *largeRoom) addLocked(h *holder, l *load) *place {
	l.places++
	p := &place{load: l, room: r, holder: h, taken: time.Now()}
	r.places[p] = struct{}{}
	return p
}

func (r *largeRoom) makeRoomLocked(size int) bool {
	fits := func() bool { return r.memory.Held() == 0 || r.memory.Held()+size <= r.limit }
	if !fits() && time.Since(r.reviewed) >= reviewTime {
		r.reviewed = time.Now()
		r.evictLocked(min(r.limit/2, r.limit-size))
	}
	return fits()
}

// evictLocked ends the stalled sessions that do not fit into so many bytes.
func (r *largeRoom) evictLocked(allowed int) {
	spared := make(map[*load]bool)
	for _, p := range r.stalledLocked() {
		switch {
		case spared[p.load]: // it costs nothing more
		case p.size <= allowed:
			allowed -= p.size
			spared[p.load] = true
		default:
			p.leaveLocked()
			notify(p.holder.evicted)
		}
	}
}

// stalledLocked returns the places of stalled clients: first those of workers, whose jobs may be what keeps them
// from reading, and then the others, each with the latest to stall first.
func (r *largeRoom) stalledLocked() []*place {
	workers, others := make(map[*place]time.Duration), make(map[*place]time.Duration)
	for p := range r.places {
		switch stalled := p.stalledFor(); {
		case stalled < stallTime:
		case p.holder.hasJobs.Load():
			workers[p] = stalled
		default:
			others[p] = stalled
		}
	}
	sorted := func(stalled map[*place]time.Duration) []*place {
		return slices.SortedFunc(maps.Keys(stalled), func(a, b *place) int { return cmp.Compare(stalled[a], stalled[b]) })
	}
	return append(sorted(workers), sorted(others)...)
}

// leave frees p, unless an eviction has.
func (p *place) leave() {
	p.room.mu.Lock()
	defer p.room.mu.Unlock()
	p.leaveLocked()
}

func (p *place) leaveLocked() {
	r := p.room
	if _, isHeld := r.places[p]; !isHeld {
		return
	}
	delete(r.places, p)
	p.places--
	if p.places == 0 {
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
