package broadcast

import (
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"github.com/parley-mesh/parley/internal/await"
)

// A node that crashes or leaves may have sent a message to only some members. Each batch therefore reports which of the
// carrier's messages all live members have, and a receiver holds the others. When the carrier is no longer alive, the
// receiver adopts them: it sends them to all members from its own log, and so becomes their carrier.
//
// Receivers check at random times, and do not adopt a message that has arrived from another carrier meanwhile. Usually
// only one of them sends it.

const (
	// carrierRetention is how long a node remembers a carrier after its last batch.
	carrierRetention = maxRecentAge

	// adoptionInterval is the mean time between two checks of the carriers.
	adoptionInterval = time.Second

	maxCarriers  = 1024
	maxHeldBytes = 2 * maxLogBytes // of all carriers; beyond it, the carrier with the most loses its oldest
)

// heldMessage is a received message that some member may lack.
type heldMessage struct {
	remembered
	key      key
	position uint64 // in the carrier's log
}

func (m heldMessage) size() int { return len(m.payload) + entryOverhead }

// carrier is what a receiver knows about a node that sends batches to it.
type carrier struct {
	seal      []byte // of the last message
	lastBatch time.Time
	held      []heldMessage // by position
	bytes     int           // of held
	wasGone   bool          // at the last check; a node that has just joined can be unknown for a moment
}

// carriers holds the carriers of a node. It is safe for concurrent use.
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

// lastSeal returns the last seal that an instance has sent, or nil.
func (cs *carriers) lastSeal(instance uint64) []byte {
	cs.mu.Lock()
	defer cs.mu.Unlock()
	if c := cs.byInstance[instance]; c != nil {
		return c.seal
	}
	return nil
}

// note records a batch. It returns true if the caller must start to watch the carriers.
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

// dropOldestLocked releases the oldest message of c. cs.mu is held.
func (cs *carriers) dropOldestLocked(c *carrier) {
	c.bytes -= c.held[0].size()
	cs.heldBytes -= c.held[0].size()
	c.held[0] = heldMessage{}
	c.held = c.held[1:]
}

// sweep forgets idle carriers, and removes and returns the messages of those that are gone, by carrier. If it reports
// that no carrier is left, the caller must stop watching.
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

// hold records a batch, and makes sure that its carrier is watched.
func (b *Broadcaster) hold(h batchHeader, seal []byte, messages []heldMessage) {
	if b.carriers.note(h, seal, messages) && b.begin() {
		go func() {
			defer b.running.Done()
			b.watchCarriers()
		}()
	}
}

// watchCarriers adopts the messages of the carriers that are gone, until no carrier is left.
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

// adopt sends the messages of a carrier that is gone to all members, except those that another node has adopted.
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
