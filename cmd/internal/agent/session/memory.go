package session

import (
	"sync/atomic"

	"github.com/parley-mesh/parley/internal/limit/budget"
)

// assuredBytes is what each buffer of a session may hold whatever the other sessions do.
const assuredBytes = 64 << 10

// Memory is what all sessions of an agent share: three quarters of the node's budget at most, so the node's own
// queues always have room. It has a part for each use, so clients that do not read leave room for the calls of others.
type Memory struct {
	bodies  *budget.Budget // of calls and quiet messages; beyond it a call is refused, and a quiet message is not read
	frames  *budget.Budget // on their way to clients; beyond it messages wait in their queues, and replies are parked
	replies replyBuffer

	remote        atomic.Int64 // sessions; see admission.go
	arriving      *largePool   // within bodies; see upload.go
	reserved      *largePool   // likewise
	largeMessages *largePool   // within frames
}

// NewMemory returns the Memory within a node's budget.
func NewMemory(node *budget.Budget) *Memory {
	eighth := node.Limit() / 8
	bodies, frames := node.Part(3*eighth), node.Part(eighth)
	return &Memory{
		bodies:        bodies,
		frames:        frames,
		replies:       replyBuffer{memory: node.Account(2 * eighth), large: newLargePool(node, eighth/2*3), lastRead: make(map[*output]uint64)},
		arriving:      newLargePool(bodies, eighth),
		reserved:      newLargePool(bodies, eighth),
		largeMessages: newLargePool(frames, eighth/4*3),
	}
}

// share is the charge for one buffer of a session. Its first bytes may be free, which also keeps
// a client that keeps up away from the shared counters. The buffer's lock guards it.
type share struct {
	account budget.Account
	free    int
}

func newShare(of *budget.Budget) share { return share{of.Account(0), assuredBytes} }

// allows reports whether the buffer may grow to size bytes.
func (s *share) allows(size int) bool {
	return size <= s.free || s.account.Fits(size-s.free-s.account.Held())
}

// set records that the buffer has size bytes.
func (s *share) set(size int) {
	switch change := max(size-s.free, 0) - s.account.Held(); {
	case change > 0:
		s.account.Force(change)
	case change < 0:
		s.account.Release(-change)
	}
}
