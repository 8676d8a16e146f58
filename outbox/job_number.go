package outbox

import (
	"crypto/sha256"
	"encoding/binary"
	"math/rand/v2"
	"time"

	"github.com/parley-mesh/parley/internal/protocol"
	"github.com/parley-mesh/parley/outbox/internal/delivery"
	"github.com/parley-mesh/parley/outbox/internal/store"
)

// IDs must be unique across nodes, because a load balancer may send a lookup to any node. A unique number is therefore
// the sum of the current time and a hash of the node's name. Neither depends on stored state, so numbers stay unique
// after a restore or a rebuild. The ranges are:
//
//	from 1               short sequence numbers, issued in a new file or by earlier releases
//	from firstUniqueSeq  unique sequence numbers (18 digits)
//	from firstJobID      job IDs (19 digits), which stay below 1<<63
const (
	firstUniqueSeq = 2e17
	firstJobID     = protocol.FirstJobNumber
)

// nodeOffset returns a number below limit that depends only on the name of a node. The function must never change, or a
// node that is restored from a backup could reissue numbers.
func nodeOffset(name string, limit uint64) uint64 {
	sum := sha256.Sum256([]byte(name))
	return binary.BigEndian.Uint64(sum[:]) % limit
}

// These are the bounds of a plausible system time, in Unix milliseconds.
const (
	earliestClock = 1 << 40 // in 2004
	latestClock   = 1 << 42 // in 2109
)

// clockIsSet reports whether now is plausible. A clock that is not set may show the same time after each boot.
func clockIsSet(now time.Time) bool {
	return earliestClock <= now.UnixMilli() && now.UnixMilli() < latestClock
}

// numberAfterJump returns the unique sequence number that the named node uses instead of next.
//
// The number includes the time in microseconds. It therefore exceeds all numbers issued before a restart, because an
// outbox stores fewer than a million messages per second. If the clock is unset or behind the stored numbers, a random
// jump makes a collision unlikely instead.
func numberAfterJump(name string, next uint64, now time.Time) uint64 {
	base := firstUniqueSeq + nodeOffset(name, 7e17)
	least := next + delivery.MinJump
	switch byClock := base + uint64(now.UnixMicro()); {
	case clockIsSet(now) && least <= byClock:
		return byClock
	case least <= base:
		return base + rand.Uint64N(earliestClock*1000)
	}
	return least + rand.Uint64N(1<<36)
}

// requireUniqueSeq makes all future sequence numbers for node unique across nodes. node must have a state.
func (c *change) requireUniqueSeq(node string) {
	if st := c.state(node); st.next < firstUniqueSeq {
		st.mustJump = true
	}
}

// jobIDByClock returns a number derived from the current time. Its low bits are random, so that one ID does not
// reveal the next.
func jobIDByClock() uint64 {
	const randomBits = 20
	now := time.Now()
	if !clockIsSet(now) {
		return firstJobID + rand.Uint64N(firstJobID/4)
	}
	return uint64(now.UnixMilli())<<randomBits + rand.Uint64N(1<<randomBits)
}

func (o *Outbox) newJobID() uint64 {
	const maxStep = 1 << 10
	fresh := jobIDByClock()
	if !o.isReplicated() {
		fresh += nodeOffset(o.name, 4e18)
	}
	o.mu.Lock()
	defer o.mu.Unlock()
	o.lastJobID = max(fresh, o.lastJobID+1+rand.Uint64N(maxStep))
	return o.lastJobID
}

// saveLastJobID stores the latest job ID as the sequence of the meta bucket. This keeps the job IDs of a replicated
// outbox ascending, regardless of the clocks of its leaders.
func (c *change) saveLastJobID() {
	c.o.mu.Lock()
	last := c.o.lastJobID
	c.o.mu.Unlock()
	if meta := c.tx.Bucket(store.MetaBucket); last > meta.Sequence() {
		meta.SetSequence(last)
	}
}

func (c *change) loadLastJobID() {
	c.o.lastJobID = c.tx.Bucket(store.MetaBucket).Sequence()
	if c.o.lastJobID > jobIDByClock() {
		// The last ID is ahead of the clock. Jump by a random amount, because after a restore from a backup the clock
		// would not separate new IDs from lost ones.
		c.o.lastJobID += rand.Uint64N(1 << 36)
	}
}
