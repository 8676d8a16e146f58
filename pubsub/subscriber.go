package pubsub

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/pattern"
	"github.com/parley-mesh/parley/unicast"
)

// subscriber is the receiving half of a node.
type subscriber struct {
	*Topics

	notifying     context.Context // ends with Drain, or a silent publisher would hold up the mailbox
	stopNotifying context.CancelFunc

	// These two are held across timers and calls, in this order and before mu.
	offering     semaphore // guards offered
	offered      bool
	introducing  semaphore // guards introduction
	introduction introduction

	mu       sync.Mutex
	ended    bool
	revision uint64
	entries  map[selector]*entry
	index    pattern.Index[*entry]
	bytes    int // of the entries on the wire

	// known.go, witness.go
	watchers    map[instance]*watcher
	newcomers   map[instance]*contact
	swept       time.Time
	leasedUntil time.Time  // by this node itself
	leases      []lease    // by revision
	progress    await.Bell // of a watcher

	// receive.go
	sources map[string]*source
	batches uint64
	acks    uint64
	results int // of all sources
}

// entry is the subscriptions with one selector.
type entry struct {
	selector
	subs     []*Subscription
	revision uint64         // of the latest subscription
	slots    *unicast.Slots // of a group
	capacity int
	turn     int
}

func (x *subscriber) init(t *Topics) {
	x.Topics, x.revision = t, 1
	x.notifying, x.stopNotifying = context.WithCancel(t.ctx)
	x.offering, x.introducing = make(semaphore, 1), make(semaphore, 1)
	x.entries = make(map[selector]*entry)
	x.watchers = make(map[instance]*watcher)
	x.newcomers = make(map[instance]*contact)
	x.sources = make(map[string]*source)
}

// maxBytes is the quota for the entries, which must fit into one reply.
func (x *subscriber) maxBytes() int { return min(maxInterestBytes, x.mail.MaxReserved()/2) }

func (x *subscriber) add(s *Subscription) error {
	x.mu.Lock()
	defer x.mu.Unlock()
	e := x.entries[s.selector]
	if e == nil && (len(x.entries) == MaxPatterns || x.bytes+s.size() > x.maxBytes()) {
		return fmt.Errorf(`%w: %s has %d of %d patterns, in %d of %d bytes; subscribe to a prefix such as "orders.*" instead`,
			ErrQuota, x.node.Name(), len(x.entries), MaxPatterns, x.bytes, x.maxBytes())
	}
	if x.ended || !x.spawn(s.work) {
		return ErrClosed
	}
	if e == nil {
		e = &entry{selector: s.selector, slots: unicast.NewSlots(0)}
		x.entries[s.selector] = e
		x.index.Add(s.pattern, e)
		x.bytes += s.size()
	}
	e.subs = append(e.subs, s)
	e.resize(s.parallel)
	x.changed() // also for a known pattern, since publishers may keep messages for it
	s.revision, e.revision = x.revision, x.revision
	return nil
}

func (e *entry) resize(by int) {
	e.capacity += by
	e.slots.Resize(e.capacity)
}

// resize changes the share that s has of its entry's slots.
func (x *subscriber) resize(s *Subscription, parallel int) {
	x.mu.Lock()
	defer x.mu.Unlock()
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.group == "" || s.withdrawn {
		return
	}
	x.entries[s.selector].resize(parallel - s.parallel)
	s.parallel = parallel
}

// withdraw stops new messages for s.
func (x *subscriber) withdraw(s *Subscription) {
	x.mu.Lock()
	defer x.mu.Unlock()
	s.mu.Lock()
	again := s.withdrawn
	s.withdrawn = true
	s.mu.Unlock()
	if again {
		return
	}
	s.wake()
	e := x.entries[s.selector]
	e.subs = slices.DeleteFunc(e.subs, func(other *Subscription) bool { return other == s })
	if e.resize(-s.parallel); len(e.subs) == 0 {
		delete(x.entries, s.selector)
		x.index.Remove(s.pattern, e)
		x.bytes -= s.size()
		x.changed()
	}
}

// withdrawAll withdraws and returns all subscriptions, and rejects new ones.
func (x *subscriber) withdrawAll() (all []*Subscription) {
	x.mu.Lock()
	x.ended = true
	for _, e := range x.entries {
		all = append(all, e.subs...)
	}
	x.mu.Unlock()
	for _, s := range all {
		x.withdraw(s)
	}
	return all
}
