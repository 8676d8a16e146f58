package share

import (
	"errors"
	"fmt"
	"slices"

	"github.com/parley-mesh/parley/internal/limit/budget"
)

// These constants are memory limits in bytes. The node's budget may lower them.
const (
	maxQueued  = 64 << 20      // batches in all links together, and separately in each inbox
	maxPieces  = 4 * maxFrame  // all partially received frames
	maxAnswers = 2 * MaxMerged // responses being written, except those that fit in one piece
)

// UseBudget charges all queues to a node's memory budget. It must be called before the first unreserved state is
// added.
func (s *Sharer) UseBudget(b *budget.Budget) {
	s.spreader.mu.Lock()
	defer s.spreader.mu.Unlock()
	s.mu.Lock()
	defer s.mu.Unlock()
	s.budget = b
	moveAccount(&s.spreader.memory, b.Account(maxQueued))
	moveAccount(&s.pieces, b.Account(maxPieces))
	moveAccount(&s.answers, b.Account(maxAnswers))
}

func moveAccount(from *budget.Account, to budget.Account) {
	to.Force(from.Held())
	from.Release(from.Held())
	*from = to
}

// reserveAnswer reserves memory for a response. The channel holds the memory until it closes.
func (c *channel) reserveAnswer(size int) bool {
	s := c.sharer
	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.answers.Take(size) {
		return false
	}
	c.answerSize += size
	return true
}

func (c *channel) releaseAnswer() {
	s := c.sharer
	s.mu.Lock()
	defer s.mu.Unlock()
	s.answers.Release(c.answerSize)
}

// assembly is a partially received frame or batch.
type assembly struct {
	pieces [][]byte
	size   int
}

var errNoMemory = errors.New("too many concurrent large transfers of shared states")

// minPiece is the minimum size of a piece, which bounds an assembly's memory overhead.
const minPiece = 1 << 10

// addPiece adds a non-final piece to an assembly. One assembly at a time may exceed the memory limit, so that a state
// larger than the limit can still arrive.
func (s *Sharer) addPiece(a *assembly, piece []byte) error {
	if len(piece) < minPiece {
		return fmt.Errorf("a piece has only %d bytes", len(piece))
	}
	if a.size+len(piece) > maxFrame {
		return fmt.Errorf("a frame is larger than %d bytes", maxFrame)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.pieces.Fits(len(piece)) {
		if s.overdrawing != nil && s.overdrawing != a {
			return errNoMemory
		}
		s.overdrawing = a
	}
	s.pieces.Force(len(piece))
	a.pieces = append(a.pieces, piece)
	a.size += len(piece)
	return nil
}

func (s *Sharer) complete(a *assembly, last []byte) []byte {
	if a.size == 0 {
		return last
	}
	defer s.discard(a)
	return slices.Concat(append(a.pieces, last)...)
}

func (s *Sharer) discard(a *assembly) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.pieces.Release(a.size)
	if s.overdrawing == a {
		s.overdrawing = nil
	}
	*a = assembly{}
}
