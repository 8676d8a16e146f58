package unicast

import (
	"context"
	"errors"
	"time"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/limit/overload"
	"github.com/parley-mesh/parley/sp"
	"github.com/parley-mesh/parley/unicast/internal/peer"
)

// This file limits the number of concurrent application handlers for each connection; see Config.InFlight. A call
// needs one of the connection's permits to run its handler.

// tryAcquirePermit acquires one of limit permits without blocking. If it returns true, the caller must call
// releasePermit.
func (conn *inboundConn) tryAcquirePermit(limit int) bool {
	conn.sizePermits.Do(func() { conn.permits.Resize(limit) })
	return conn.permits.TryAcquire()
}

func (conn *inboundConn) releasePermit() { conn.permits.Finish(0) }

// awaitPermit waits for a permit after tryAcquirePermit has failed, and deducts the wait from the timeout of env.
// Another goroutine takes over reading the connection, so that other classes of traffic are not blocked.
func (m *Messenger) awaitPermit(ctx context.Context, conn *inboundConn, env *codec.Envelope, in *sp.Inbound) (release func(), err error) {
	inbound.Detach(in)
	// Never shed a resent call: shedding reports NotDelivered, but the original may have been handled.
	waiting := &callContext{roundTrip: conn.roundTrip(), neverShed: env.Extras.Resent || !isSheddable(env)}
	waiting.Parent, waiting.Until = ctx, time.Now().Add(m.cfg.handlingTime(env.Timeout))
	defer waiting.Stop()
	release, err = conn.permits.Acquire(waiting, env.Topic)
	env.Timeout = max(time.Until(waiting.Until), time.Millisecond)
	return release, err
}

// rejectWithoutPermit returns the reply to a call for which awaitPermit has failed, or nil if its caller has given up.
func (m *Messenger) rejectWithoutPermit(env *codec.Envelope, in *sp.Inbound, cause error) []byte {
	if !errors.Is(cause, overload.ErrShed) {
		return nil
	}
	err := peer.TooManyCalls(m.cfg.concurrentCalls(), cause)
	m.noteIfShed(m.name, env.Topic, err)
	m.counters.addArrival(env)
	return encode(in, &codec.Reply{ID: env.ID, Status: m.countResult(env, codec.StatusBusy), Text: err.Error()})
}
