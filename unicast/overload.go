package unicast

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"time"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/limit/overload"
	"github.com/parley-mesh/parley/internal/protocol"
	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
	"github.com/parley-mesh/parley/unicast/internal/jobs"
)

// This file connects the Messenger to package overload: it selects the calls that may be shed, and reports those that were.

// isSheddable reports whether env may be shed under overload. That applies to application calls whose sender waits
// for the handler's result.
func isSheddable(env *wirefmt.Envelope) bool {
	return (env.Kind == codec.KindSend || env.Kind == codec.KindRequest) && !env.Extras.Accept && !protocol.IsReserved(env.Topic)
}

// shedDeadline returns the deadline for the sender's queues, or zero if env must not be shed.
func (c *callState) shedDeadline(env *wirefmt.Envelope) time.Time {
	if !isSheddable(env) {
		return time.Time{}
	}
	return c.deadline()
}

func isTooLate(slots *jobs.Slots, env *wirefmt.Envelope) bool {
	j := &env.Extras.Job
	return j.Ticket != 0 && isSheddable(env) && slots.IsTooLate(env.Topic, env.Timeout-j.RTT)
}

// callContext is the context of a received call. It provides the caller's deadline to the queues inside the Handler.
type callContext struct {
	await.Lazy
	roundTrip time.Duration
	neverShed bool
}

func (c *callContext) Value(key any) any {
	if key == (overload.ContextKey{}) && !c.neverShed {
		return overload.Remote(c.Until, c.roundTrip)
	}
	return c.Lazy.Value(key)
}

func (m *Messenger) noteIfShed(to, topic string, err error) {
	if !errors.Is(err, overload.ErrShed) {
		return
	}
	m.counters.shed.Add(1)
	m.overloads.Add(to, topic)
	m.quiet.Warn("call shed because its receiver is overloaded", slog.String("to", to), slog.String("topic", topic), slog.Any("err", err))
}

// NoteIfShed counts and logs a call to a node if err means that it was shed.
func (a messengerAPI) NoteIfShed(to, topic string, err error) { a.noteIfShed(to, topic, err) }

var errShedByPeer = fmt.Errorf("%w: %w", ErrBusy, context.DeadlineExceeded)

func wasShed(err error) bool {
	return errors.Is(err, overload.ErrShed) || errors.Is(err, errShedByPeer)
}
