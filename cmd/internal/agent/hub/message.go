package hub

import (
	"container/list"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/limit/budget"
	"github.com/parley-mesh/parley/internal/limit/overload"
	"github.com/parley-mesh/parley/internal/net/flush"
	"github.com/parley-mesh/parley/internal/protocol/wiretext"
	"github.com/parley-mesh/parley/internal/text/display"
	"github.com/parley-mesh/parley/unicast"
)

// message is a message from its arrival until its sender is told the result. The Hub's mutex guards it.
type message struct {
	api.Message
	ctx          context.Context // ends when its sender gives up
	expires      time.Time       // after which it is not begun; zero: never
	acknowledged bool            // its sender has stopped waiting, so a rejection would lose it
	isQuery      bool            // see wiring.IsQuery
	lane         laneKey

	// One of these gets the result. On the fast path the message has no body.
	done    func(result)
	pending *unicast.Pending

	number uint64 // of its arrival
	stage  stage
	claim  claim

	entry        *list.Element   // in Hub.waiting, or nil
	queueEntries []queueEntry    // while it is queued
	payer        *budget.Account // of its memory while it is queued, if it has a lane
	charged      int             // bytes, to payer
	resume       func()          // starts its handler's clock again; nil unless it is queued
	wait         *overload.Wait  // nil unless it is a call that has been queued

	at         *delivery // while it is assigned
	isolatedAt *listener // the only listener that may get it, or nil

	copies      int         // unanswered ones, which share its body
	printers    []*listener // whose copies can decide it
	unconfirmed int         // how many of these have not answered
	failure     error       // why one of them did not confirm

	result      result
	nextSettled *message
	isReusable  bool // it took the fast path and was answered, so nothing refers to it once its sender is told
}

// stage says where a message is.
type stage uint8

const (
	arriving   stage = iota
	queued           // it waits for a slot, or for a listener that is away
	assigned         // an answering listener has it
	atPrinters       // it waits for the first confirmation of a copy
	settled          // it has its result
)

// claim says who may still decide a message.
type claim uint8

const (
	unclaimed    claim = iota
	forHandlers        // it was meant for a handler, so no printer takes it in the handler's place
	pastPrinters       // its printers have failed it
)

// result is what became of a message.
type result struct {
	reply     []byte
	isResult  bool // reply is that of a handler, even if it is empty
	err       error
	attempted bool // an answering listener had the message
	cutoff    cutoff
}

// cutoff is the reason why the error of a result is not the handler's own outcome.
type cutoff uint8

const (
	notCutOff   cutoff = iota
	byCrash            // the listener's client disappeared
	byShutdown         // the client stopped the listener, or disappeared while it was draining
	byStopOrder        // the hub told the listener to stop the work
)

var (
	errListenerGone = fmt.Errorf("%w: the listener disconnected before it replied, and may have handled the message", unicast.ErrNoResult)
	errLagging      = fmt.Errorf("%w: the listeners of the topic are too far behind", unicast.ErrBusy)
	errNoSlot       = fmt.Errorf("%w: all slots of the topic's listeners are in use", unicast.ErrBusy)

	// errUnseen is the result of a delivery whose message can go elsewhere.
	errUnseen = errors.New("the listener returned the message unhandled")
)

// ErrNotStarted rejects a message whose time ended before a listener was free.
var ErrNotStarted = fmt.Errorf("%w: "+wiretext.NoFreeListener, unicast.ErrBusy)

// errCancelled rejects a message that still had time: its sender has cancelled it or is listed as failed, or the node closes.
var errCancelled = fmt.Errorf("%w: the message was canceled before a listener received it", unicast.ErrBusy)

// notStartedError rejects m, whose context was done before an answering listener had it. A retry with the same
// idempotency key is then handled. An outbox retries in any case.
func (m *message) notStartedError(cause error) error {
	cause = m.wait.Leave(cause)
	switch {
	case m.Kind == api.KindOutbox:
		return cause
	case errors.Is(cause, overload.ErrShed):
		return fmt.Errorf("%w (limit: %s): %w", ErrNotStarted, display.Count(m.awaitedSlots(), "slot"), cause)
	case errors.Is(cause, context.DeadlineExceeded), errors.Is(cause, unicast.ErrExpired):
		return fmt.Errorf("%w: %w", ErrNotStarted, cause)
	}
	return fmt.Errorf("%w: %w", errCancelled, cause)
}

// awaitedSlots returns the number of slots of the listeners for which m is queued.
func (m *message) awaitedSlots() (n int) {
	for _, p := range m.queueEntries {
		n += p.at.command.Parallel
	}
	return n
}

// tooLate returns why m may no longer begin, or nil.
func (m *message) tooLate() error {
	switch {
	case m.ctx.Err() != nil:
		return m.notStartedError(context.Cause(m.ctx))
	case !m.expires.IsZero() && time.Now().After(m.expires):
		return unicast.ErrExpired
	}
	return nil
}

// canGoElsewhere reports whether the sender of m would give it to another member of its group.
func (m *message) canGoElsewhere() bool { return m.Group != "" && !m.acknowledged }

// settleLocked gives m its result. Its sender is told when h.mu is released.
func (h *Hub) settleLocked(m *message, r result) {
	if h.state == stopping && m.isLostBy(r) {
		h.lost++
	}
	h.leaveQueuesLocked(m)
	h.unlistLocked(m)
	if m.at != nil {
		m.at.to.waiting.release(m.lane)
		h.touchLocked(m.at.to)
	}
	m.stage, m.at, m.result = settled, nil, r
	m.nextSettled, h.settled = h.settled, m
}

// isLostBy reports whether r loses a message that a listener was to get, as opposed to a handler's own failure.
func (m *message) isLostBy(r result) bool {
	return m.acknowledged && m.stage != arriving && m.ctx.Err() == nil &&
		r.err != nil && (!r.attempted || errors.Is(r.err, unicast.ErrNoResult))
}

// notifySender passes on the result of m. No lock is held.
func (m *message) notifySender(b *flush.Batch) {
	if m.pending != nil {
		m.pending.Finish(m.result.reply, m.result.err, b)
	} else {
		m.done(m.result)
	}
	if m.isReusable {
		*m = message{}
		fastMessages.Put(m)
	}
}
