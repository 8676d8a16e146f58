package unicast

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"runtime/debug"
	"time"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/limit/timeout"
	"github.com/parley-mesh/parley/internal/protocol"
	"github.com/parley-mesh/parley/internal/wiring"
	"github.com/parley-mesh/parley/sp"
)

// This file finds and calls the handler of a message, and turns its results into an answer.

// handle runs the handler for env, survives its panic, and counts the result.
func (m *Messenger) handle(ctx context.Context, env *codec.Envelope, in *sp.Inbound) (s codec.Status, text string, body []byte) {
	if in != nil {
		m.noteHandler()
	}
	m.handling.Add(1)
	returned := false
	defer func() {
		if !returned {
			// The handler has panicked, or has ended its goroutine.
			s, text = codec.StatusHandlerPanic, m.reportPanic(env, in, recover())
		}
		m.countResult(env, s)
		m.handling.Add(-1)
	}()
	reply, err := m.dispatch(ctx, env, in)
	s, text, body = m.answerFor(ctx, env, in, reply, err)
	returned = true
	return s, text, body
}

// dispatch passes env to the handler of its topic.
func (m *Messenger) dispatch(ctx context.Context, env *codec.Envelope, in *sp.Inbound) (reply []byte, err error) {
	if protocol.IsReserved(env.Topic) {
		return m.routeReserved(ctx, env, in)
	}
	h, borrows := find(m.handler, env.Topic)
	if h == nil {
		return nil, noListener(env.Topic)
	}
	if isStarter(h) {
		// From now on onIntake looks at each call. This one may wait for long, so the connection is read on.
		m.hasStarter.Store(true)
		detach(in)
	}
	var msg Message
	msg.fill(env, in)
	if !borrows {
		msg.Body = ownedBody(in, env.Body)
	} else if e, ok := ctx.(*execution); ok {
		// The reply may alias the connection's buffer, and must be copied before it is kept for retries.
		e.lent = in != nil
	}
	t := &m.timings.handlers[env.Kind]
	span := t.Start(env.ID.Seq())
	if id := queryIDOf(env); id != "" {
		reply, err = m.callQueryHandler(ctx, h, env, msg, id)
	} else {
		reply, err = m.callHandler(ctx, h, env, msg)
	}
	t.Stop(span)
	return reply, err
}

// find returns the handler to call for topic, and whether it borrows bodies.
// It stops at a Mux that has middleware, or no route.
func find(h Handler, topic string) (found Handler, borrows bool) {
	for {
		switch x := h.(type) {
		case *Mux:
			next := x.handlers.find(topic)
			if next == nil || x.handlers.middleware.Load() != nil {
				return x, borrows
			}
			h = next
		case borrowed:
			h, borrows = x.Handler, true
		default:
			return h, borrows
		}
	}
}

// callHandler calls h within Config.HandleTimeout and the message's TTL, if a caller waits for it.
func (m *Messenger) callHandler(ctx context.Context, h Handler, env *codec.Envelope, msg Message) ([]byte, error) {
	limit := timeout.None
	if m.cfg.exceedsLimit(env.Timeout) {
		limit = m.cfg.HandleTimeout
	}
	if env.Kind == codec.KindPush || env.Extras.Accept {
		return h.Handle(ctx, msg)
	}
	return handleWithin(ctx, h, limit, msg)
}

// handleWithin calls h within limit, which may be timeout.None. Its wait for a slot ends when msg expires.
func handleWithin(ctx context.Context, h Handler, limit time.Duration, msg Message) ([]byte, error) {
	if limit == timeout.None && msg.Expires.IsZero() {
		// The caller's deadline, which ctx has, is the only limit.
		return h.Handle(ctx, msg)
	}
	limited := timeout.Start(ctx, "unicast.Config.HandleTimeout", limit)
	defer limited.Cancel(nil)
	limited.LimitWait(msg.Expires, ErrExpired)
	reply, err := h.Handle(limited, msg)
	if cause, ok := context.Cause(limited).(*timeout.Error); ok && errors.Is(err, context.DeadlineExceeded) {
		// The caller learns which limit has ended the handler.
		return nil, cause
	}
	return reply, limited.Explain(err)
}

// answerFor turns the results of a handler into those for the sender.
func (m *Messenger) answerFor(ctx context.Context, env *codec.Envelope, in *sp.Inbound, reply []byte, err error) (s codec.Status, text string, body []byte) {
	switch limit := m.cfg.maxReply(env.Topic); {
	case err != nil:
		s, text = statusOf(ctx, env, err), errorText(err)
		if s == codec.StatusBusy {
			m.noteIfShed(m.name, env.Topic, err)
		}
		if s == codec.StatusBusy && m.wasCancelledHere(ctx, env, err) {
			s = codec.StatusClosing // senders of every release retry after this status
		}
		if s == codec.StatusNoHandler && env.Kind != codec.KindPush { // no sender would read it
			text += m.topicHint(err, env.Kind.String(), in)
		}
		if exit, ok := errors.AsType[*wiring.ExitError](err); ok && env.Kind == codec.KindRequest {
			body = protocol.EncodeExit(exit.Code, exit.Output, limit)
		}
	case env.Kind != codec.KindRequest:
		// Only a Request has a reply.
	case len(reply) > limit:
		s, text = codec.StatusReplyTooLarge, (&codec.LimitError{What: "reply", Size: len(reply), Limit: limit}).Error()
	default:
		body = reply
	}
	m.noteResult(env.Topic, s, err)
	return s, text, body
}

// wasCancelledHere reports whether a handler has rejected the call of another node only because its context was cancelled.
// The caller may still wait, as when this node has wrongly listed it as failed, and a retry is safe.
func (m *Messenger) wasCancelledHere(ctx context.Context, env *codec.Envelope, err error) bool {
	isCall := env.Kind != codec.KindPush && !env.Extras.Accept && env.From != "" && env.From != m.name
	return isCall && ctx.Err() == context.Canceled && errors.Is(err, context.Cause(ctx))
}

// fill makes the zero Message that of env. in is nil for a message of this node itself.
func (msg *Message) fill(env *codec.Envelope, in *sp.Inbound) {
	msg.ID, msg.Kind, msg.From, msg.Plain = env.ID, env.Kind, env.From, env.From == ""
	msg.Topic, msg.Group, msg.Headers, msg.Body = env.Topic, env.Extras.Job.Group, env.Headers, env.Body
	msg.Proven = in == nil || in.Peer != ""
	if in != nil {
		msg.Remote = in.Remote
		if from, ok := in.Remote.(relayedAddr); ok {
			msg.Remote, msg.Via = from.Addr, from.via
		}
	}
	if env.Extras.TTL > 0 {
		msg.Expires = time.Now().Add(env.Extras.TTL)
	}
}

// reportPanic logs what recover returned for a handler, and returns its text.
func (m *Messenger) reportPanic(env *codec.Envelope, in *sp.Inbound, v any) string {
	if v == nil { // runtime.Goexit
		v = goexitText
	}
	text := fmt.Sprint(v)
	m.noteResult(env.Topic, codec.StatusHandlerError, errors.New("panic: "+text))
	m.quiet.Error("handler panicked", slog.String("peer", cmp.Or(env.From, remoteOf(in))),
		slog.String("topic", env.Topic), slog.String("err", text), slog.String("stack", string(debug.Stack())))
	return text
}

func remoteOf(in *sp.Inbound) string {
	if in == nil {
		return ""
	}
	return fmt.Sprint(in.Remote)
}

// statusOf is the status for a handler's error.
func statusOf(ctx context.Context, env *codec.Envelope, err error) codec.Status {
	if chosen, ok := errors.AsType[replyStatus](err); ok && protocol.IsReserved(env.Topic) {
		if s := chosen.ReplyStatus(); s > codec.StatusOK && s <= codec.StatusMalformed || s == codec.StatusForbidden {
			return s
		}
		return codec.StatusHandlerError
	}
	switch {
	case IsRejection(err) && errors.Is(err, ErrNoListener):
		return codec.StatusNoHandler
	case IsRejection(err):
		return codec.StatusBusy
	case errors.As(err, new(*Failure)):
		// A Failure is the handler's answer, even if the error also wraps that of a context.
	case errors.Is(err, context.DeadlineExceeded) && hasExpired(ctx), errors.As(err, new(*timeout.Error)):
		return codec.StatusTimeout
	case errors.Is(err, context.Canceled) && errors.Is(ctx.Err(), context.Canceled):
		// The handler was cancelled, and may have done a part of its work. This status means UNKNOWN.
		return codec.StatusForgotten
	case errors.Is(err, ErrNoResult) && !isPassedOn(err):
		return codec.StatusForgotten
	}
	return codec.StatusHandlerError
}

// replyStatus is an error of a ReservedFunc that chooses its status itself.
type replyStatus interface {
	error
	ReplyStatus() codec.Status
}

// hasExpired reports whether the deadline of ctx has passed, even if its timer has not fired yet.
func hasExpired(ctx context.Context) bool {
	deadline, ok := ctx.Deadline()
	return errors.Is(ctx.Err(), context.DeadlineExceeded) || ok && !time.Now().Before(deadline)
}
