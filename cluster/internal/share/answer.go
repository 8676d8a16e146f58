package share

import (
	"errors"

	"github.com/parley-mesh/parley/cluster/internal/wire"
)

// sliceSize is how many bytes a requester merges at a time, if the state has Traits.Slices.
const sliceSize = 64 << 10

var errAskedTwice = errors.New("the peer sent two requests over one connection")

func (c *channel) parseRequest(body []byte) (wire.Ask, error) {
	if c.hasRequest {
		return wire.Ask{}, errAskedTwice
	}
	c.hasRequest = true
	ask, err := wire.ParseAsk(body)
	if err == nil {
		_, err = c.Writes(ask.State) // any peer with a valid certificate may read
	}
	return ask, err
}

// response is the answer to an Ask: a Tell frame, optionally preceded by slices of the state.
type response struct {
	wire.Tell
	size      int           // size of Lacking, or of all slices
	nextSlice func() []byte // nil if there are no slices
}

func refusal(status byte) response { return response{Status: status} }

// answer queues the response to an Ask. sh is nil if this node does not share the state.
func (c *channel) answer(sh *Shared, ask wire.Ask) {
	tell := refusal(wire.TellNotShared)
	if sh != nil {
		// Send the terms first, so that the response includes every change that they count.
		sh.sendTerms(c, sh.ledger.all())
		if sh.checkKind(c) == nil {
			tell = sh.respondWithinMemory(c, ask)
		}
	}
	if tell.nextSlice != nil {
		c.queue(outgoing{state: ask.State, kind: wire.FrameSlice, body: tell.nextSlice(), next: tell.nextSlice})
	}
	c.send(ask.State, wire.FrameTell, tell.Head(), tell.Lacking)
}

// respondWithinMemory is like respond, but refuses if the response is too large or no memory is available. A sliced
// response counts at its full size, because its snapshot keeps overwritten data in memory until all slices are sent.
func (sh *Shared) respondWithinMemory(c *channel, ask wire.Ask) response {
	if sh.isFilling() && !sh.isLeaving.Load() {
		// This node has only part of its initial copy. A leaving node sends whatever it has.
		return refusal(wire.TellBusy)
	}
	// Respond to one request at a time. Otherwise many joining nodes could each cause a snapshot before any counts
	// against the memory limit.
	sh.responding.Lock()
	defer sh.responding.Unlock()
	tell := sh.respond(ask)
	if tell.size > MaxMerged {
		c.sharer.log.Warn("a shared state is too large to send; make it smaller", "state", sh.name, "size", tell.size, "limit", MaxMerged)
		return refusal(wire.TellTooLarge)
	}
	if tell.size > pieceSize && !c.reserveAnswer(tell.size) {
		return refusal(wire.TellBusy)
	}
	return tell
}

// respond returns the data that a requester lacks. It reads the state's status and digest before the data, so that the
// data is never older than either.
func (sh *Shared) respond(ask wire.Ask) response {
	tell := wire.Tell{Status: sh.statusFor(ask)}
	m, ok := sh.measure()
	if !ok || !sh.callers.Enter() {
		return refusal(wire.TellNotShared)
	}
	defer sh.callers.Leave()
	tell.Digest = m.digest
	switch {
	case ask.Digest == m.digest:
	case sh.traits.Slices != nil:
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
