package share

import (
	"errors"
	"fmt"
	"slices"

	"github.com/parley-mesh/parley/internal/limit/budget"
)

// Each of these bounds an account, which the node's budget may bound further.
const (
	maxQueued  = 64 << 20      // the batches in all links; and those in one inbox
	maxPieces  = 4 * maxFrame  // all that has arrived in part
	maxAnswers = 2 * MaxMerged // the answers that are being written, but for those up to a piece
)

// UseBudget puts all queues within a node's budget. It precedes the first state that is not reserved.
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

// reserveAnswer reports whether there is memory for an answer. The channel holds it until it ends.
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

// assembly is a frame or a batch that has arrived in part.
type assembly struct {
	pieces [][]byte
	size   int
}

var errNoMemory = errors.New("too many concurrent large transfers of shared states")

// minPiece keeps the memory of an assembly near its size.
const minPiece = 1 << 10

// addPiece adds a piece that is not the last. One assembly at a time may overdraw the account, or a state that is larger
// than the budget could never arrive.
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

// complete returns the whole, and empties the assembly.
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
