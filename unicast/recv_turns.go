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

// tryTurn takes one of limit turns if that needs no waiting. If it returns true, endTurn must follow.
func (conn *inboundConn) tryTurn(limit int) bool {
	conn.sizeTurns.Do(func() { conn.turns.Resize(limit) })
	return conn.turns.TryAcquire()
}

func (conn *inboundConn) endTurn() { conn.turns.Finish(0) }

// awaitTurn waits for a turn after tryTurn has failed, and deducts the wait from the timeout of env. Another goroutine
// reads the connection meanwhile, so other classes of traffic pass the call.
func (m *Messenger) awaitTurn(ctx context.Context, conn *inboundConn, env *codec.Envelope, in *sp.Inbound) (release func(), err error) {
	in.Detach()
	// An earlier copy of a resent call may have been handled, so that call must not be rejected as not delivered.
	waiting := &callContext{roundTrip: conn.roundTrip(), neverShed: env.Extras.Resent || !isSheddable(env)}
	waiting.Parent, waiting.Until = ctx, time.Now().Add(m.cfg.handlingTime(env.Timeout))
	defer waiting.Stop()
	release, err = conn.turns.Acquire(waiting, env.Topic)
	env.Timeout = max(time.Until(waiting.Until), time.Millisecond)
	return release, err
}

// rejectWithoutTurn returns the reply to a call for which awaitTurn has failed, or nil if its caller has given up.
func (m *Messenger) rejectWithoutTurn(env *codec.Envelope, in *sp.Inbound, cause error) []byte {
	if !errors.Is(cause, overload.ErrShed) {
		return nil
	}
	err := peer.TooManyCalls(m.cfg.concurrentCalls(), cause)
	m.noteIfShed(m.name, env.Topic, err)
	m.counters.addArrival(env)
	return encode(in, &codec.Reply{ID: env.ID, Status: m.countResult(env, codec.StatusBusy), Text: err.Error()})
}
