package unicast

import (
	"context"
	"errors"
	"time"

	"github.com/parley-mesh/parley/internal/limit/overload"
	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
	"github.com/parley-mesh/parley/sp"
	"github.com/parley-mesh/parley/unicast/internal/once"
	"github.com/parley-mesh/parley/unicast/internal/peer"
)

// This file limits the number of concurrent application handlers for each connection; see Config.InFlight. A call
// needs one of the connection's permits to run its handler.

// acquirePermit gives e one of the connection's permits, and waits for it if necessary. ctx is canceled when the
// connection closes.
func (m *Messenger) acquirePermit(ctx context.Context, conn *inboundConn, e *execution, env *wirefmt.Envelope, in *sp.Inbound) (err error) {
	if conn.releasePermit == nil {
		conn.permits.Resize(m.cfg.concurrentCalls())
		conn.releasePermit = func() { conn.permits.Finish(0) }
	}
	if conn.permits.TryAcquire() {
		e.releasePermit = conn.releasePermit
		return nil
	}
	detachWithBody(env, in) // other classes of traffic must not be blocked
	// Never shed a resent call: shedding reports NotDelivered, but the original may have been handled.
	waiting := &callContext{roundTrip: e.roundTrip, neverShed: e.neverShed || env.Extras.Resent}
	waiting.Parent, waiting.Until = ctx, e.Until
	defer waiting.Stop()
	e.releasePermit, err = conn.permits.Acquire(waiting, env.Topic)
	env.Timeout = max(time.Until(e.Until), time.Millisecond)
	return err
}

// rejectWithoutPermit returns the answer to a call for which acquirePermit has failed.
func (m *Messenger) rejectWithoutPermit(env *wirefmt.Envelope, cause error) once.Answer {
	if !errors.Is(cause, overload.ErrShed) {
		return once.Answer{Status: noReply} // the caller has given up
	}
	err := peer.TooManyCalls(m.cfg.concurrentCalls(), cause)
	m.noteIfShed(m.name, env.Topic, err)
	return m.reject(env, wirefmt.StatusBusy, err.Error())
}
