package broadcast

import (
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"github.com/parley-mesh/parley/internal/await"
)

// A node that crashes or leaves may have sent a message to only some members. Each batch therefore reports which
// messages all live members have, and a receiver keeps the remaining ones. The node that sends a batch is called its
// carrier. When a carrier is no longer alive, the receiver adopts the messages it has kept: it sends them to all
// members, and so becomes their new carrier.
//
// Receivers check their carriers at random times, and skip messages that have since arrived from another carrier.
// Usually, only one receiver therefore adopts a message.

const (
	// carrierRetention is how long a node remembers a carrier after its last batch.
	carrierRetention = maxRecentAge

	adoptionInterval = time.Second

	maxCarriers = 1024
	// maxHeldBytes limits the held messages of all carriers together. Above the limit, the oldest messages of the
	// largest carrier are dropped.
	maxHeldBytes = 2 * maxLogBytes
)

// heldMessage is a received message that some member may lack.
type heldMessage struct {
	recentMessage
	key      key
	position uint64 // position in the carrier's log
}

func (m heldMessage) size() int { return len(m.payload) + entryOverhead }

// A carrier is a receiver's state for one node that sends batches to it.
type carrier struct {
	seal      []byte
	lastBatch time.Time
	held      []heldMessage // sorted by position
	bytes     int           // total size of held
	// wasGone is set if the carrier was not alive at the last check. Adoption takes two checks, because a new node may
	// be briefly unknown.
	wasGone bool
}

// carriers holds the state for all nodes that send batches to this one. It is safe for concurrent use.
type carriers struct {
	mu         sync.Mutex
	byInstance map[uint64]*carrier
	heldBytes  int
	isWatched  bool
}

func (cs *carriers) has(instance uint64) bool {
	cs.mu.Lock()
	defer cs.mu.Unlock()
	return cs.byInstance[instance] != nil
}

func (cs *carriers) lastSeal(instance uint64) []byte {
	cs.mu.Lock()
	defer cs.mu.Unlock()
	if c := cs.byInstance[instance]; c != nil {
		return c.seal
	}
	return nil
}

// note records a batch. If it returns true, the caller must start watchCarriers.
func (cs *carriers) note(h batchHeader, seal []byte, messages []heldMessage) (needsWatcher bool) {
	cs.mu.Lock()
	defer cs.mu.Unlock()
	c := cs.byInstance[h.carrier]
	if c == nil {
		if len(cs.byInstance) >= maxCarriers {
			return false
		}
		if cs.byInstance == nil {
			cs.byInstance = make(map[uint64]*carrier)
		}
		c = new(carrier)
		cs.byInstance[h.carrier] = c
	}
	c.seal, c.lastBatch = seal, time.Now()
	for _, m := range messages {
		if len(c.held) == 0 || m.position > c.held[len(c.held)-1].position { // a retry repeats positions
			c.held = append(c.held, m)
			c.bytes += m.size()
			cs.heldBytes += m.size()
		}
	}
	for len(c.held) > 0 && c.held[0].position < h.settled {
		cs.dropOldestLocked(c)
	}
	for cs.heldBytes > maxHeldBytes {
		largest := c
		for _, other := range cs.byInstance {
			if other.bytes > largest.bytes {
				largest = other
			}
		}
		cs.dropOldestLocked(largest)
	}
	needsWatcher = !cs.isWatched
	cs.isWatched = true
	return needsWatcher
}

func (cs *carriers) dropOldestLocked(c *carrier) {
	c.bytes -= c.held[0].size()
	cs.heldBytes -= c.held[0].size()
	c.held[0] = heldMessage{}
	c.held = c.held[1:]
}

// sweep deletes idle carriers. It removes the held messages of carriers that are gone, and returns them keyed by
// carrier. If anyLeft is false, watchCarriers must exit.
func (cs *carriers) sweep(isAlive func(instance uint64) bool) (orphans map[uint64][]heldMessage, anyLeft bool) {
	cs.mu.Lock()
	defer cs.mu.Unlock()
	orphans = make(map[uint64][]heldMessage)
	for instance, c := range cs.byInstance {
		isGone := !isAlive(instance)
		switch {
		case time.Since(c.lastBatch) > carrierRetention:
			delete(cs.byInstance, instance)
		case isGone && c.wasGone:
			orphans[instance] = c.held
		default:
			c.wasGone = isGone
			continue
		}
		cs.heldBytes -= c.bytes
		c.held, c.bytes = nil, 0
	}
	cs.isWatched = len(cs.byInstance) > 0
	return orphans, cs.isWatched
}

func (b *Broadcaster) hold(h batchHeader, seal []byte, messages []heldMessage) {
	if b.carriers.note(h, seal, messages) && b.begin() {
		go func() {
			defer b.running.Done()
			b.watchCarriers()
		}()
	}
}

func (b *Broadcaster) watchCarriers() {
	for anyLeft := true; anyLeft && await.Sleep(b.ctx, adoptionInterval/2+rand.N(adoptionInterval)); {
		isAlive := func(uint64) bool { return true }
		if b.deps.canSendDirectly {
			peers := b.deps.direct.DirectPeers()
			isAlive = func(instance uint64) bool { return peers.ByInstance[instance].IsAlive }
		}
		var orphans map[uint64][]heldMessage
		orphans, anyLeft = b.carriers.sweep(isAlive)
		for instance, messages := range orphans {
			b.adopt(instance, messages)
		}
	}
}

func (b *Broadcaster) adopt(instance uint64, messages []heldMessage) {
	b.mu.Lock()
	messages = slices.DeleteFunc(messages, func(m heldMessage) bool {
		latest, isRemembered := b.seen.get(m.key)
		return isRemembered && latest != instance
	})
	b.mu.Unlock()
	if len(messages) > 0 {
		b.outgoing.forward(messages)
	}
}
