package unicast

import (
	"context"
	"slices"
	"time"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/protocol"
	"github.com/parley-mesh/parley/sp"
	"github.com/parley-mesh/parley/unicast/internal/once"
	"github.com/parley-mesh/parley/unicast/internal/wait"
)

// This file has the fast way of an incoming call, and the known routes that open it. receive.go has the general way.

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

// knownRoute is what a connection's messages of one kind and topic have in common. While its rules are
// in force, they need no check of certificate, policy or receiver, and no search for their handler.
type knownRoute struct {
	template codec.Template // of calls
	rules    rules          // zero: it was not checked
	handle   HandlerFunc
	borrows  bool           // see Borrow
	msg      Message        // without id and body
	env      codec.Envelope // of the first message, without its body
}

// rules identify the state of the Muxes, and that of the policy and the revocations.
type rules struct {
	muxes    uint64
	identity <-chan struct{}
}

func (m *Messenger) rules() rules {
	r := rules{muxes: 1 + routeChanges.Load()}
	if id := m.cfg.identity; id != nil {
		r.identity = id.Changed()
	}
	return r
}

// maxCallRoutes bounds the search in onRequest. Calls to further topics take the general way.
const maxCallRoutes = 16

// addCallRoute opens the fast way for calls like env. The general way has checked its sender's
// certificate, the policy and the receiver, and has handled it.
func (m *Messenger) addCallRoute(conn *inboundConn, env *codec.Envelope, in *sp.Inbound, checked rules) {
	if env.Kind == codec.KindPing || protocol.IsReserved(env.Topic) || env.Extras != (codec.Extras{}) || !env.Headers.IsZero() || conn.relayed.Load() != nil {
		// The fast way knows only a user's direct calls, without options or headers.
		return
	}
	if m.hasStarter.Load() {
		if h, _ := find(m.handler, env.Topic); isStarter(h) { // it has a startRoute, and its Handle must not run inline
			return
		}
	}
	conn.calls = slices.DeleteFunc(conn.calls, func(r *knownRoute) bool {
		return r.rules != checked || r.env.Kind == env.Kind && r.env.Topic == env.Topic
	})
	if len(conn.calls) < maxCallRoutes {
		r := &knownRoute{env: *env}
		r.template, _ = codec.NewTemplate(*env) // it has been decoded
		m.resolveRoute(r, in, checked)
		conn.calls = append(conn.calls, r)
	}
}

// resolveRoute completes r, whose message has passed all checks since checked was read.
func (m *Messenger) resolveRoute(r *knownRoute, in *sp.Inbound, checked rules) {
	r.env.Body = nil
	r.msg.fill(&r.env, in)
	if r.msg.Via == "" { // the general way counts relayed messages
		r.rules = checked
	}
	h, borrows := find(m.handler, r.env.Topic)
	f, isFunc := h.(HandlerFunc) // calling it directly saves a copy of each Message
	if !isFunc {
		f = h.Handle
	}
	r.handle, r.borrows = f, borrows
	if t := m.handedOff.takerFor(h); t != nil && r.env.Kind == codec.KindPush {
		r.borrows = false
		r.handle = func(ctx context.Context, msg Message) ([]byte, error) {
			m.handedOff.give(ctx, t, msg)
			return nil, errHandedOff
		}
	}
}
