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

// This file limits how many of a connection's calls are at the user's handler; see Config.InFlight.

// tryAcquirePermit takes one of limit turns if that needs no waiting. If it returns true, releasePermit must follow.
func (conn *inboundConn) tryAcquirePermit(limit int) bool {
	conn.sizePermits.Do(func() { conn.permits.Resize(limit) })
	return conn.permits.TryAcquire()
}

func (conn *inboundConn) releasePermit() { conn.permits.Finish(0) }

// awaitPermit waits for a turn after tryAcquirePermit has failed, and deducts the wait from the timeout of env. Another goroutine
// reads the connection meanwhile, so other classes of traffic pass the call.
func (m *Messenger) awaitPermit(ctx context.Context, conn *inboundConn, env *codec.Envelope, in *sp.Inbound) (release func(), err error) {
	in.Detach()
	// An earlier copy of a resent call may have been handled, so that call must not be rejected as not delivered.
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
