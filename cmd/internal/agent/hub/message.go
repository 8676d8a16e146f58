package hub

import (
	"container/list"
	"context"
	"errors"
	"fmt"

	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/limit/budget"
	"github.com/parley-mesh/parley/internal/limit/overload"
	"github.com/parley-mesh/parley/internal/net/flush"
	"github.com/parley-mesh/parley/internal/protocol/wiretext"
	"github.com/parley-mesh/parley/internal/text/display"
	"github.com/parley-mesh/parley/internal/wiring"
	"github.com/parley-mesh/parley/unicast"
)

// message is the hub's state for a message, from its arrival until its sender is notified of the result. The Hub's
// mutex guards it.
type message struct {
	api.Message
	ctx          context.Context // cancelled when the sender gives up
	acknowledged bool            // the sender is no longer waiting, so a rejection would lose the message
	isQuery      bool
	lane         laneKey

	// Either done or pending receives the result. pending is used on the fast path, where the body is not kept.
	done    func(result)
	pending wiring.Pending

	number uint64 // arrival order
	stage  stage
	claim  claim

	audience *audience // as of its latest routing

	entry        *list.Element   // in Hub.waiting, or nil
	queueEntries []queueEntry    // its entries in listeners' queues
	payer        *budget.Account // account charged while the message is queued in an ordered lane
	charged      int             // bytes charged to payer
	resume       func()          // resumes the handler's timeout, which is paused while the message is queued
	wait         *overload.Wait  // overload detector's record of a call that has been queued, or nil

	at         *delivery // the current delivery to an answering listener, or nil
	isolatedAt *listener // the only listener that may run this isolated job, or nil

	copies      int         // number of unanswered copies, which share its body
	printers    []*listener // listeners whose confirmation can settle the message
	unconfirmed int         // number of printers that have not answered
	failure     error       // why a printer did not confirm

	result      result
	nextSettled *message
	// isReusable is set if the message took the fast path and was answered. Nothing refers to it once the sender is
	// notified, so it can then return to fastMessages.
	isReusable bool
}

type stage uint8

const (
	arriving   stage = iota
	queued           // waiting for a slot, or for an absent listener
	assigned         // given to an answering listener
	atPrinters       // waiting for the first confirmation of a copy
	settled
)

// A claim restricts which listeners may still settle a message.
type claim uint8

const (
	unclaimed    claim = iota
	forHandlers        // meant for a handler, so printers cannot consume it
	pastPrinters       // printing listeners have already failed to confirm the message
)

type result struct {
	reply     []byte
	isResult  bool // reply came from a handler, even if it is empty
	err       error
	attempted bool // an answering listener had the message
	cutoff    cutoff
}

// A cutoff identifies what interrupted a handler, if the error of a result is not the handler's own.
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

	// errUnseen is the result of a delivery that was not handled, so that its message can be routed again.
	errUnseen = errors.New("the listener returned the message unhandled")
)

var ErrNotStarted = fmt.Errorf("%w: "+wiretext.NoFreeListener, unicast.ErrBusy)

// errCancelled rejects a message before its deadline, because its sender cancelled it or is listed as failed, or
// because the node is closing.
var errCancelled = fmt.Errorf("%w: the message was canceled before a listener received it", unicast.ErrBusy)

// notStartedError returns the error that rejects m if no answering listener got it in time. The error allows a retry
// with the same idempotency key. A stored message gets the bare cause, because an outbox retries anyway.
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

func (m *message) awaitedSlots() (n int) {
	for _, p := range m.queueEntries {
		n += p.at.command.Parallel
	}
	return n
}

func (m *message) tooLate() error {
	switch {
	case m.ctx.Err() != nil:
		return m.notStartedError(context.Cause(m.ctx))
	case m.acknowledged && m.HasExpired(): // for other messages, ctx limits the time in the queue
		return m.expiredError()
	}
	return nil
}

// expiredError returns the error for a message whose time to live ended before a handler started.
func (m *message) expiredError() error {
	if m.acknowledged {
		return unicast.ErrExpired // the mailbox counts only this exact error as an expiry
	}
	return fmt.Errorf("%w: %w", unicast.ErrBusy, unicast.ErrExpired)
}

// canGoElsewhere reports whether the sender would try another member of the group if m were rejected.
func (m *message) canGoElsewhere() bool { return m.Group != "" && !m.acknowledged }

// settleLocked sets the result of m. Hub.unlock notifies the sender.
func (h *Hub) settleLocked(m *message, r result) {
	if h.state == stopping && m.isLostBy(r) {
		h.lost++
	}
	h.leaveQueuesLocked(m)
	h.unlistLocked(m)
	if m.at != nil {
		h.leaveWindowLocked(m.at)
	}
	m.stage, m.at, m.result = settled, nil, r
	m.nextSettled, h.settled = h.settled, m
}

// isLostBy reports whether r means that the acknowledged message m was dropped, as opposed to failing in a handler.
func (m *message) isLostBy(r result) bool {
	return m.acknowledged && m.stage != arriving && m.ctx.Err() == nil &&
		r.err != nil && (!r.attempted || errors.Is(r.err, unicast.ErrNoResult))
}

// notifySender passes the result of m to its sender. It must be called without locks.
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
