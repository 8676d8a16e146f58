package share

import (
	"errors"

	"github.com/parley-mesh/parley/cluster/internal/wire"
)

// sliceSize is what an asker merges at a time, if the state can be split.
const sliceSize = 64 << 10

var errAskedTwice = errors.New("it asks twice over one connection")

// parseRequest decodes the one Ask or offer that a peer may send over a connection.
func (c *channel) parseRequest(body []byte) (wire.Ask, error) {
	if c.hasRequest {
		return wire.Ask{}, errAskedTwice
	}
	c.hasRequest = true
	ask, err := wire.ParseAsk(body)
	if err == nil {
		_, err = c.Writes(ask.State) // all may read, while their certificate is valid
	}
	return ask, err
}

// answer queues the answer to an Ask. sh is nil if this node does not share the state.
func (c *channel) answer(sh *Shared, ask wire.Ask) {
	tell := wire.Tell{Status: wire.TellNotShared}
	if sh != nil {
		sh.sendTerms(c, sh.ledger.all()) // first, so that the Tell includes what they claim
		if sh.checkKind(c) == nil {
			tell = sh.tellWithinMemory(c, ask)
		}
	}
	if len(tell.Lacking) > sliceSize && sh.traits.Split != nil && c.terms != nil {
		head, slices := sh.traits.Split(tell.Lacking, sliceSize)
		for _, slice := range slices {
			c.send(ask.State, wire.NoteSlice, head, slice)
		}
		tell.Lacking = nil
	}
	c.send(ask.State, wire.NoteTell, tell.Head(), tell.Lacking)
}

func (sh *Shared) tellWithinMemory(c *channel, ask wire.Ask) wire.Tell {
	if sh.isFilling() && !sh.isLeaving.Load() {
		return wire.Tell{Status: wire.TellBusy}
	}
	sh.telling.Lock() // or a crowd of joiners would make a snapshot each before any is counted
	defer sh.telling.Unlock()
	tell := sh.tell(ask)
	size := len(tell.Lacking)
	if size > MaxMerged {
		c.sharer.log.Warn("a shared state is too large to be sent; make it smaller", "state", sh.name, "size", size, "limit", MaxMerged)
		return wire.Tell{Status: wire.TellTooLarge}
	}
	if size > pieceSize && !c.reserveAnswer(size) {
		return wire.Tell{Status: wire.TellBusy}
	}
	return tell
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
