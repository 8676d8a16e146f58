package share

import (
	"bytes"
	"errors"
	"fmt"

	"github.com/parley-mesh/parley/cluster/internal/wire"
)

const (
	maxAccepted = 4096 // connections

	// maxAnswers bounds the bytes of the answers that are being written. Those up to a piece are not counted.
	maxAnswers = 2 * MaxMerged
)

var errAskedTwice = errors.New("it asks twice over one connection")

// Serve serves a connection that a peer has dialed, until it ends.
func (s *Sharer) Serve(conn Conn) error {
	if !s.crew.Enter() {
		return nil
	}
	defer s.crew.Leave()
	if !s.reserve(&s.accepted, 1, maxAccepted) {
		return fmt.Errorf("%d connections for shared states are open", maxAccepted)
	}
	defer s.reserve(&s.accepted, -1, maxAccepted)

	c := &channel{Conn: conn, sharer: s}
	asked, held := false, 0
	defer func() { s.reserve(&s.answers, -held, maxAnswers) }()
	return c.run(s.ctx, func(kind byte, body []byte) (err error) {
		switch {
		case kind == wire.NoteChanges:
			err = s.takeChanges(c, body)
		case kind == wire.NoteAsk && asked:
			err = errAskedTwice
		case kind == wire.NoteAsk:
			asked = true
			held, err = s.answer(c, body)
		}
		return err
	})
}

// takeChanges passes changes on, merges them, and says so. A node passes on also what it does not share.
func (s *Sharer) takeChanges(c *channel, body []byte) error {
	changes, err := wire.ParseChanges(body)
	if err != nil {
		return err
	}
	if err := c.awaitPass(s.ctx, changes.State); err != nil {
		return err
	}
	allowed, err := c.Writes(changes.State)
	if err != nil {
		return err
	}
	if !allowed {
		s.count(&s.stats.Rejected, 1)
		s.log.Warn(`rejected a change of a shared state: the policy has no "write" line for the peer`, "state", changes.State, "peer", c.Peer)
		return c.sayTaken(0)
	}
	if !IsReserved(changes.State) {
		s.spreader.forward(changes) // first, so that a slow merge holds up no other node
		s.mergeAll(changes, c.Peer)
	} else if s.mergeAll(changes, c.Peer) { // first, since anybody may send it, and a revocation changes the tree
		s.spreader.forward(changes)
	}
	return c.sayTaken(1)
}

// mergeAll reports whether this node shares the state, and has merged all the changes.
func (s *Sharer) mergeAll(changes wire.Changes, from string) bool {
	sh := s.byName(changes.State)
	if sh == nil {
		return false
	}
	merged, all := 0, true
	for change := range changes.All() {
		if sh.merge(bytes.Clone(change), from) == nil { // links read the original
			merged++
		} else {
			all = false
		}
	}
	s.count(&s.stats.Received, merged)
	return all
}

func (c *channel) sayTaken(taken byte) error {
	if !c.Tether.Send(wire.NoteTaken, []byte{taken}) {
		return errors.New("it does not read its answers")
	}
	return nil
}

// answer queues the answer to an Ask, and returns the bytes that it has reserved for it.
func (s *Sharer) answer(c *channel, body []byte) (held int, err error) {
	ask, err := wire.ParseAsk(body)
	if err != nil {
		return 0, err
	}
	if _, err := c.Writes(ask.State); err != nil { // all may read, while their certificate is valid
		return 0, err
	}
	select { // one at a time, so that a crowd of joiners does not make a snapshot each before any is counted
	case s.telling <- struct{}{}:
		defer func() { <-s.telling }()
	case <-s.ctx.Done():
		return 0, ErrClosed
	}

	tell := wire.Tell{Status: wire.TellNotShared}
	if sh := s.byName(ask.State); sh != nil {
		tell = sh.tell(ask)
	}
	switch size := len(tell.Lacking); {
	case size <= pieceSize:
	case size > MaxMerged:
		s.log.Warn("a shared state is too large to be sent; make it smaller", "state", ask.State, "size", size, "limit", MaxMerged)
		tell = wire.Tell{Status: wire.TellTooLarge}
	case s.reserve(&s.answers, size, maxAnswers):
		held = size
	default:
		tell = wire.Tell{Status: wire.TellBusy}
	}
	c.send(ask.State, wire.NoteTell, tell.Head(), tell.Lacking)
	return held, nil
}

// tell returns what an asker lacks. Status and digest are taken first, so that the bytes include what they claim.
func (sh *Shared) tell(ask wire.Ask) wire.Tell {
	tell := wire.Tell{Status: sh.statusFor(ask)}
	m, ok := sh.measure()
	if !ok || !sh.callers.Enter() {
		return wire.Tell{Status: wire.TellNotShared}
	}
	defer sh.callers.Leave()
	tell.Digest = m.digest
	switch {
	case ask.Digest == m.digest:
	case sh.differ != nil && len(ask.Summary) > 0:
		tell.Lacking = sh.differ.Diff(ask.Summary)
	default:
		tell.Lacking = sh.state.Snapshot()
	}
	return tell
}
