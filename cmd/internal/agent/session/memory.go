package session

import (
	"sync/atomic"

	"github.com/parley-mesh/parley/internal/limit/budget"
)

// assuredBytes is the size that each buffer of a session may reach regardless of other sessions.
const assuredBytes = 64 << 10

// Memory is the budget that all sessions of an agent share. It is at most three quarters of the node's budget, so
// that the node's own queues always have capacity. It is partitioned by use, so that clients that do not read cannot
// block the calls of others.
type Memory struct {
	// bodies is for calls and quiet messages. When it is exhausted, calls are refused and quiet messages are not read.
	bodies *budget.Budget
	// frames is for output to clients. When it is exhausted, messages wait in their queues and replies are parked.
	frames  *budget.Budget
	replies replyBuffer

	remote        atomic.Int64 // number of remote sessions; see admission.go
	arriving      *largePool   // for large incoming frames; part of bodies
	reserved      *largePool   // fallback when arriving is full; part of bodies
	largeMessages *largePool   // for large outgoing frames; part of frames
}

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

// A share charges one buffer of a session to a budget. Only the bytes beyond the free field are charged, so a client
// that keeps up never touches the shared counters. The buffer's lock guards the share.
type share struct {
	account budget.Account
	free    int
}

func newShare(of *budget.Budget) share { return share{of.Account(0), assuredBytes} }

func (s *share) allows(size int) bool {
	return size <= s.free || s.account.Fits(size-s.free-s.account.Held())
}

func (s *share) set(size int) {
	switch change := max(size-s.free, 0) - s.account.Held(); {
	case change > 0:
		s.account.Force(change)
	case change < 0:
		s.account.Release(-change)
	}
}
