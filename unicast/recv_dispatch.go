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
	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/limit/timeout"
	"github.com/parley-mesh/parley/internal/monitor/failing"
	"github.com/parley-mesh/parley/internal/protocol"
	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
	"github.com/parley-mesh/parley/internal/wiring"
	"github.com/parley-mesh/parley/sp"
)

// This file finds and calls the handler for a message, and converts its results to a reply.

func (m *Messenger) handle(ctx context.Context, env *wirefmt.Envelope, in *sp.Inbound) (s wirefmt.Status, text string, body []byte) {
	if in != nil {
		m.noteHandler()
	}
	m.handling.Add(1)
	returned := false
	defer func() {
		if !returned {
			// The handler panicked or called runtime.Goexit.
			s, text = wirefmt.StatusHandlerPanic, m.reportPanic(env, in, recover())
		}
		m.countResult(env, s)
		m.handling.Add(-1)
	}()
	reply, err := m.dispatch(ctx, env, in)
	s, text, body = m.answerFor(ctx, env, in, reply, err)
	returned = true
	return s, text, body
}

func (m *Messenger) dispatch(ctx context.Context, env *wirefmt.Envelope, in *sp.Inbound) (reply []byte, err error) {
	if protocol.IsReserved(env.Topic) {
		return m.routeReserved(ctx, env, in)
	}
	h, borrows := find(m.handler, env.Topic)
	if h == nil {
		return nil, noListener(env.Topic)
	}
	var msg Message
	if borrows {
		detachWithBody(env, in)
		m.fill(&msg, env, in)
		if e, ok := ctx.(*execution); ok {
			e.lent = in != nil // the reply may alias the body
		}
	} else {
		m.fill(&msg, env, in)
		msg.Body = ownedBody(in, env.Body)
		detach(in)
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

// find returns the handler to call for topic, and whether it borrows bodies. If a Mux has middleware or no matching
// route, find returns that Mux.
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

func (m *Messenger) callHandler(ctx context.Context, h Handler, env *wirefmt.Envelope, msg Message) ([]byte, error) {
	limit := timeout.None
	if m.cfg.exceedsLimit(env.Timeout) {
		limit = m.cfg.HandleTimeout
	}
	if env.Kind == codec.KindPush || env.Extras.Accept {
		return h.Handle(ctx, msg)
	}
	return handleWithin(ctx, h, limit, msg)
}

// handleWithin calls h with the given timeout, which may be timeout.None. If the TTL of msg expires while h waits for a
// slot, the wait fails.
func handleWithin(ctx context.Context, h Handler, limit time.Duration, msg Message) ([]byte, error) {
	if limit == timeout.None && msg.Expires.IsZero() {
		return h.Handle(ctx, msg)
	}
	limited := timeout.Start(ctx, "unicast.Config.HandleTimeout", limit)
	defer limited.Cancel(nil)
	limited.LimitWait(msg.Expires, ErrExpired)
	reply, err := h.Handle(limited, msg)
	if cause, ok := context.Cause(limited).(*timeout.Error); ok && errors.Is(err, context.DeadlineExceeded) {
		return nil, cause
	}
	return reply, limited.Explain(err)
}

func (m *Messenger) answerFor(ctx context.Context, env *wirefmt.Envelope, in *sp.Inbound, reply []byte, err error) (s wirefmt.Status, text string, body []byte) {
	switch limit := m.cfg.maxReply(env.Topic); {
	case err != nil:
		s, text = statusOf(ctx, env, err), errorText(err)
		if s == wirefmt.StatusBusy {
			m.noteIfShed(m.name, env.Topic, err)
		}
		if s == wirefmt.StatusBusy && m.wasCancelledHere(ctx, env, err) {
			s = wirefmt.StatusClosing // senders retry after this status
		}
		if s == wirefmt.StatusNoHandler && env.Kind != codec.KindPush { // a push has no reply to carry the hint
			text += m.topicHint(err, env.Kind.String(), in)
		}
		if exit, ok := errors.AsType[*wiring.ExitError](err); ok && env.Kind == codec.KindRequest {
			body = protocol.EncodeExit(exit.Code, exit.Output, limit)
		}
	case env.Kind != codec.KindRequest:
		// Only a Request has a reply.
	case len(reply) > limit:
		s, text = wirefmt.StatusReplyTooLarge, (&codec.LimitError{What: "reply", Size: len(reply), Limit: limit}).Error()
	default:
		body = reply
	}
	m.noteResult(env.Topic, s, err)
	return s, text, body
}

// wasCancelledHere reports whether a handler rejected another node's call only because its context was canceled. The
// caller may still be waiting, for example if this node wrongly considers it failed, and can safely retry.
func (m *Messenger) wasCancelledHere(ctx context.Context, env *wirefmt.Envelope, err error) bool {
	isCall := env.Kind != codec.KindPush && !env.Extras.Accept && env.From != "" && env.From != m.name
	return isCall && ctx.Err() == context.Canceled && errors.Is(err, context.Cause(ctx))
}

// fill sets the fields of msg, which must be zero, from env. in is nil for a message from this node.
func (m *Messenger) fill(msg *Message, env *wirefmt.Envelope, in *sp.Inbound) {
	*friend.Own(&msg.messageFriend) = m.cfg.wired().Codec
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

// reportPanic logs and counts a handler's panic, and returns its text. v is the result of recover.
func (m *Messenger) reportPanic(env *wirefmt.Envelope, in *sp.Inbound, v any) string {
	if v == nil { // runtime.Goexit
		v = goexitText
	}
	text := fmt.Sprint(v)
	m.noteResult(env.Topic, wirefmt.StatusHandlerError, errors.New("panic: "+text))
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

func statusOf(ctx context.Context, env *wirefmt.Envelope, err error) wirefmt.Status {
	if chosen, ok := errors.AsType[replyStatus](err); ok && protocol.IsReserved(env.Topic) {
		if s := chosen.ReplyStatus(); s > wirefmt.StatusOK && s <= wirefmt.StatusMalformed || s == wirefmt.StatusForbidden {
			return s
		}
		return wirefmt.StatusHandlerError
	}
	switch {
	case IsRejection(err) && errors.Is(err, ErrNoListener):
		return wirefmt.StatusNoHandler
	case IsRejection(err):
		return wirefmt.StatusBusy
	case errors.As(err, new(*Failure)):
		// A Failure takes precedence, even if the error also wraps a context error.
	case errors.Is(err, context.DeadlineExceeded) && hasExpired(ctx), errors.As(err, new(*timeout.Error)):
		return wirefmt.StatusTimeout
	case errors.Is(err, context.Canceled) && errors.Is(ctx.Err(), context.Canceled):
		// The handler was canceled, and may have done part of its work. The sender reports this status as Unknown.
		return wirefmt.StatusForgotten
	case errors.Is(err, ErrNoResult) && !isPassedOn(err):
		return wirefmt.StatusForgotten
	}
	return wirefmt.StatusHandlerError
}

type replyStatus interface {
	error
	ReplyStatus() wirefmt.Status
}

// hasExpired reports whether the deadline of ctx has passed, even if its timer has not fired yet.
func hasExpired(ctx context.Context) bool {
	deadline, ok := ctx.Deadline()
	return errors.Is(ctx.Err(), context.DeadlineExceeded) || ok && !time.Now().Before(deadline)
}

// OnNoListener sets a function that is called whenever a message from a node has no listener for its topic.
// The function must not block or retain its arguments.
func (a messengerAPI) OnNoListener(f func(from, topic string)) { a.onNoListener.Store(&f) }

// Failing returns the table that tracks failing handlers. All components of the node record their handlers'
// results in it.
func (a messengerAPI) Failing() *failing.Table { return &a.failing }

// NoteHandled records the result of a handler that another package called. Rejections (see [IsRejection]) are
// not recorded.
func (a messengerAPI) NoteHandled(topic string, err error) {
	switch {
	case err == nil:
		a.failing.Handled(topic)
	case !IsRejection(err):
		a.noteResult(topic, wirefmt.StatusHandlerError, err)
	}
}
