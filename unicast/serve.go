package unicast

import (
	"context"
	"time"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/sp"
	"github.com/parley-mesh/parley/unicast/internal/once"
	"github.com/parley-mesh/parley/unicast/internal/wait"
)

// onRequest answers a message at the endpoint for calls; nil is no reply. Package sp calls it concurrently.
//
// The fast way is for a call that matches a known route of its connection, on the goroutine that reads the
// connection. All else takes the general way.
func (m *Messenger) onRequest(ctx context.Context, in sp.Inbound) []byte {
	conn := inboundConnOf(&in)
	if !in.IsInline() {
		// Only the goroutine that reads the connection may use its routes.
		return m.receiveCall(ctx, conn, &in)
	}
	for _, r := range conn.calls {
		seq, timeout, body, ok := r.template.Match(in.Body, m.cfg.MaxMessage)
		if !ok || r.rules != m.rules() || m.cfg.exceedsLimit(timeout) {
			// The call is of another route, the route is outdated, or the handler needs Config.HandleTimeout.
			continue
		}
		id, deadline := codec.NewID(r.env.ID.Instance(), seq), in.ReadAt().Add(m.cfg.handlingTime(timeout))
		if m.beginCall(conn, r, seq, len(body), deadline) {
			return m.serve(conn, r, &in, &id, body)
		}
	}
	return m.receiveCall(ctx, conn, &in)
}

// beginCall admits call number seq, and gives conn.run the context for its handler. False means that the
// Messenger is closing or has seen that number, and that nothing was recorded.
func (m *Messenger) beginCall(conn *inboundConn, r *knownRoute, seq uint64, size int, deadline time.Time) bool {
	if !m.handlers.Enter() {
		return false
	}
	if len(conn.contexts) == 0 {
		conn.contexts = make([]wait.Lazy, 10) // none is reused, because a handler may keep its context
	}
	conn.run.Context, conn.contexts = &conn.contexts[0], conn.contexts[1:]
	conn.run.Context.Parent, conn.run.Context.Until = m.ctx, deadline // not the connection's: a retry may collect the answer
	if !m.seen.BeginNew(&conn.run, &r.env, seq, size) {
		m.handlers.Leave()
		return false
	}
	return true
}

// serve runs the handler of an admitted call, and returns the reply.
func (m *Messenger) serve(conn *inboundConn, r *knownRoute, in *sp.Inbound, id *codec.ID, body []byte) (frame []byte) {
	msg := r.msg
	msg.ID, msg.Body = *id, body
	if !r.borrows {
		msg.Body = taken(in, body) // out of the connection's buffer
	}
	ctx, timing := conn.run.Context, &m.timings.handlers[r.env.Kind]
	m.watchSenders() // cancels ctx if the sender dies

	returned := false
	defer func() {
		if !returned {
			// The handler has panicked, or has ended its goroutine.
			frame = m.finishCall(conn, r, in, id, codec.StatusHandlerPanic, m.reportPanic(&r.env, in, recover()), nil)
		}
	}()
	span := timing.Start(id.Seq())
	reply, err := r.handle(ctx, msg)
	timing.Stop(span)
	status, text, reply := m.answerFor(ctx, &r.env, in, reply, err)
	returned = true
	return m.finishCall(conn, r, in, id, status, text, reply)
}

// answerFor turns the results of a handler into those for the sender.
func (m *Messenger) answerFor(ctx context.Context, env *codec.Envelope, in *sp.Inbound, reply []byte, err error) (s codec.Status, text string, body []byte) {
	switch limit := m.cfg.maxReply(env.Topic); {
	case err != nil:
		s, text = statusOf(ctx, env, err), errorText(err)
		if s == codec.StatusNoHandler && env.Kind != codec.KindPush { // no sender would read it
			text += m.topicHint(err, env.Kind.String(), in)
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

// finishCall keeps the answer for copies of the call, and encodes it.
func (m *Messenger) finishCall(conn *inboundConn, r *knownRoute, in *sp.Inbound, id *codec.ID, status codec.Status, text string, body []byte) []byte {
	conn.run.Context.Stop()
	m.seen.Finish(&conn.run, once.Answer{Status: status, Text: text, Body: body}, r.borrows)
	m.handlers.Leave()
	if status == codec.StatusOK {
		in.Attach(body) // sp writes it behind the head
		return codec.AppendOK(in.Scratch, *id, len(body))
	}
	m.countResult(&r.env, status)
	if m.wasCutOff(status) {
		return nil
	}
	return encode(in, &codec.Reply{ID: *id, Status: status, Text: text})
}
