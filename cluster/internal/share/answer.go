package share

import (
	"errors"

	"github.com/parley-mesh/parley/cluster/internal/wire"
)

// sliceSize is what an asker merges at a time, if the state has Traits.Slices.
const sliceSize = 64 << 10

var errAskedTwice = errors.New("the peer sent two requests over one connection")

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

// response is a Tell, and the slices that precede it.
type response struct {
	wire.Tell
	size      int           // of Lacking, or of the slices
	nextSlice func() []byte // nil if there are none
}

func refusal(status byte) response { return response{Tell: wire.Tell{Status: status}} }

// answer queues the answer to an Ask. sh is nil if this node does not share the state.
func (c *channel) answer(sh *Shared, ask wire.Ask) {
	tell := refusal(wire.TellNotShared)
	if sh != nil {
		sh.sendTerms(c, sh.ledger.all()) // first, so that the Tell includes what they claim
		if sh.checkKind(c) == nil {
			tell = sh.respondWithinMemory(c, ask)
		}
	}
	if tell.nextSlice != nil {
		c.queue(outgoing{state: ask.State, kind: wire.FrameSlice, body: tell.nextSlice(), next: tell.nextSlice})
	}
	c.send(ask.State, wire.FrameTell, tell.Head(), tell.Lacking)
}

// respondWithinMemory counts slices in full, since they keep what is overwritten while they wait.
func (sh *Shared) respondWithinMemory(c *channel, ask wire.Ask) response {
	if sh.isFilling() && !sh.isLeaving.Load() {
		// The asker would get only a part of a first copy. A leaving node gives what it has.
		return refusal(wire.TellBusy)
	}
	sh.responding.Lock() // or a crowd of joiners would make a snapshot each before any is counted
	defer sh.responding.Unlock()
	tell := sh.respond(ask, c.terms != nil)
	if tell.size > MaxMerged {
		c.sharer.log.Warn("a shared state is too large to send; make it smaller", "state", sh.name, "size", tell.size, "limit", MaxMerged)
		return refusal(wire.TellTooLarge)
	}
	if tell.size > pieceSize && !c.reserveAnswer(tell.size) {
		return refusal(wire.TellBusy)
	}
	return tell
}

// respond returns what an asker lacks. Status and digest are taken first, so that the bytes include what they claim.
func (sh *Shared) respond(ask wire.Ask, takesSlices bool) response {
	tell := wire.Tell{Status: sh.statusFor(ask)}
	m, ok := sh.measure()
	if !ok || !sh.callers.Enter() {
		// The state has been closed meanwhile.
		return refusal(wire.TellNotShared)
	}
	defer sh.callers.Leave()
	tell.Digest = m.digest
	switch {
	case ask.Digest == m.digest:
		// The asker has the same state, and gets no bytes.
	case takesSlices && sh.traits.Slices != nil:
		total, next := sh.traits.Slices(ask.Summary, sliceSize)
		if total > sliceSize {
			return response{Tell: tell, size: total, nextSlice: next}
		}
		tell.Lacking = next()
	case sh.differ != nil && len(ask.Summary) > 0:
		tell.Lacking = sh.differ.Diff(ask.Summary)
	default:
		tell.Lacking = sh.state.Snapshot()
	}
	return response{Tell: tell, size: len(tell.Lacking)}
}
