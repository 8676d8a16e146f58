package unicast

import (
	"context"
	"fmt"
	"log/slog"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/protocol"
	"github.com/parley-mesh/parley/sp"
	"github.com/parley-mesh/parley/unicast/internal/jobs"
	"github.com/parley-mesh/parley/unicast/internal/once"
	"github.com/parley-mesh/parley/unicast/internal/peer"
	"github.com/parley-mesh/parley/unicast/internal/series"
)

// This file receives calls. The fast path comes first: it serves senders and topics whose route is cached.

// onRequest answers a message at the endpoint for calls; nil is no reply. Package sp calls it concurrently.
//
// The fast path is for a call that matches a known route of its connection, on the goroutine that reads the
// connection. All else takes the slow path.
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
		if call := m.beginCall(conn, r, seq, len(body), deadline); call != nil {
			return m.serve(call, conn, r, &in, &id, body)
		}
	}
	return m.receiveCall(ctx, conn, &in)
}

// beginCall admits call number seq, and returns the context for its handler. It returns nil, and records nothing,
// if the Messenger is closing or has seen that number.
func (m *Messenger) beginCall(conn *inboundConn, r *knownRoute, seq uint64, size int, deadline time.Time) *callContext {
	if !m.handlers.Enter() {
		return nil
	}
	if len(conn.contexts) == 0 {
		conn.contexts = make([]callContext, 10) // none is reused, because a handler may keep its context
	}
	ctx := &conn.contexts[0]
	conn.run.Context, conn.contexts = &ctx.Lazy, conn.contexts[1:]
	ctx.Parent, ctx.Until = m.ctx, deadline // not the connection's: a retry may collect the answer
	ctx.roundTrip = conn.roundTrip()
	if !m.seen.BeginNew(&conn.run, &r.env, seq, size) {
		m.handlers.Leave()
		return nil
	}
	return ctx
}

// serve runs the handler of an admitted call, and returns the reply.
func (m *Messenger) serve(ctx *callContext, conn *inboundConn, r *knownRoute, in *sp.Inbound, id *codec.ID, body []byte) (frame []byte) {
	msg := r.msg
	msg.ID, msg.Body = *id, body
	if !r.borrows {
		msg.Body = ownedBody(in, body) // out of the connection's buffer
	}
	timing := &m.timings.handlers[r.env.Kind]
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
	if m.wasAbortedByClose(status) {
		return nil
	}
	return encode(in, &codec.Reply{ID: *id, Status: status, Text: text, Body: body})
}

// knownRoute is what a connection's messages of one kind and topic have in common. While its rules are
// in force, they need no check of certificate, policy or receiver, and no search for their handler.
type knownRoute struct {
	template codec.Template // of calls
	rules    rulesVersion   // zero: it was not checked
	handle   HandlerFunc
	borrows  bool           // see Borrow
	msg      Message        // without id and body
	env      codec.Envelope // of the first message, without its body
}

// rulesVersion identify the state of the Muxes, and that of the policy and the revocations.
type rulesVersion struct {
	muxes    uint64
	identity <-chan struct{}
}

func (m *Messenger) rules() rulesVersion {
	r := rulesVersion{muxes: 1 + routeChanges.Load()}
	if id := m.cfg.identity; id != nil {
		r.identity = id.Changed()
	}
	return r
}

// maxCallRoutes bounds the search in onRequest. Calls to further topics take the slow path.
const maxCallRoutes = 16

// addCallRoute opens the fast path for calls like env. The slow path has checked its sender's
// certificate, the policy and the receiver, and has handled it.
func (m *Messenger) addCallRoute(conn *inboundConn, env *codec.Envelope, in *sp.Inbound, checked rulesVersion) {
	if env.Kind == codec.KindPing || protocol.IsReserved(env.Topic) || env.Extras != (codec.Extras{}) || !env.Headers.IsZero() || conn.relayed.Load() != nil {
		// The fast path knows only a user's direct calls, without options or headers.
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
func (m *Messenger) resolveRoute(r *knownRoute, in *sp.Inbound, checked rulesVersion) {
	r.env.Body = nil
	r.msg.fill(&r.env, in)
	if r.msg.Via == "" { // the slow path counts relayed messages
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

// The slow path decodes and checks every other message. Calls continue in recv_dedup.go, and recv_dispatch.go runs the
// handler.

// receiveCall is the slow path for a message at the endpoint for calls. It returns the reply, or nil for none.
func (m *Messenger) receiveCall(ctx context.Context, conn *inboundConn, in *sp.Inbound) []byte {
	var env codec.Envelope
	err := m.readEnvelope(&env, in)
	// A push to a group is acknowledged, and so comes here too.
	if err == nil && env.Kind != codec.KindSend && env.Kind != codec.KindRequest && env.Kind != codec.KindPing && !isJob(&env) {
		err = fmt.Errorf("a %v is not accepted at this endpoint", env.Kind)
	}
	if err != nil {
		if m.countUnread(in.Remote, err) {
			return nil
		}
		id, _ := codec.EnvelopeID(in.Body)
		return encode(in, &codec.Reply{ID: id, Status: codec.StatusMalformed, Text: err.Error()})
	}
	r, rules := codec.Reply{ID: env.ID}, m.rules()
	r.Status, r.Text = m.verify(&env, in)
	if r.Status == codec.StatusOK {
		conn.noteSender(&env, in)
	}
	switch {
	case r.Status != codec.StatusOK:
		// The sender is not authenticated, or the policy forbids the message. The reply says which.
	case m.isControl(&env):
		r.Status, r.Text, r.Body = m.onControl(conn, &env, in)
	default:
		m.noteRelay(conn, in)
		if m.hasStarter.Load() {
			detachIfMayBlock(&env, in)
		}
		// Only the user's calls take turns. Jobs are bounded by their slots, and pings and Parley's own calls pass.
		if env.Kind != codec.KindPing && peer.ClassOf(env.Topic, isJob(&env)) == peer.User {
			if conn.tryAcquirePermit(m.cfg.concurrentCalls()) {
				defer conn.releasePermit()
			} else if release, err := m.awaitPermit(ctx, conn, &env, in); err == nil {
				defer release()
			} else {
				return m.rejectWithoutPermit(&env, in, err)
			}
		}
		r.Status, r.Text, r.Body = m.receive(ctx, &env, in)
		if r.Status == noReply {
			return nil
		}
		// Only the goroutine that reads the connection may change its routes.
		if r.Status == codec.StatusOK && in.IsInline() {
			m.addCallRoute(conn, &env, in, rules)
		}
	}
	r.Room = m.groups.remainingCapacity(&env)
	return encode(in, &r)
}

// readEnvelope decodes an envelope. Its size limits are those of a sender with the same Config.
func (m *Messenger) readEnvelope(env *codec.Envelope, in *sp.Inbound) error {
	err := m.parser.Envelope(env, in.Body, m.cfg.maxReserved())
	if err == nil && len(env.Body) > m.cfg.MaxMessage && !protocol.IsReserved(env.Topic) {
		err = &codec.LimitError{What: "body", Size: len(env.Body), Limit: m.cfg.MaxMessage}
	}
	return err
}

// noReply is the status of a message that is not to be answered.
const noReply codec.Status = 255

// receive handles or rejects an authenticated message, and returns the answer.
func (m *Messenger) receive(ctx context.Context, env *codec.Envelope, in *sp.Inbound) (s codec.Status, text string, body []byte) {
	if env.Topic == protocol.TopicStream {
		// Frames have their own counters, and their offsets identify copies.
		return m.streams.receive(env, in)
	}
	if isJob(env) && env.Topic == protocol.TopicLine {
		return m.groups.serveLine(ctx, env, in)
	}
	cancels := env.Kind == codec.KindSend && env.Topic == protocol.TopicCancel
	if !cancels {
		m.counters.addArrival(env)
	}
	if !m.isReceiver(env) {
		// The sender's member list is out of date: this address was that of another node or instance.
		m.quiet.Warn("message for another node rejected", slog.String("peer", env.From),
			slog.String("to", env.To), slog.Uint64("to_instance", env.ToInstance))
		text := "it is " + m.name
		if env.To == m.name {
			text = "it has restarted"
		}
		return m.countResult(env, codec.StatusWrongNode), text, nil
	}
	switch {
	case cancels:
		m.onCancel(env)
		return codec.StatusOK, "", nil
	case env.Kind == codec.KindSend || env.Kind == codec.KindRequest || isJob(env):
		// Their senders retry, so this may be a copy.
		return m.handleOnce(ctx, env, in)
	case env.Kind == codec.KindPush && !m.seen.First(env.From, env.ID):
		m.counters.kinds[env.Kind].duplicates.Add(1)
		m.counters.losses.dropped(env.From, func(d *DroppedPushes) { d.Duplicates++ })
		m.quiet.Warn("duplicate message dropped", slog.String("peer", env.From),
			slog.String("id", env.ID.String()))
		return noReply, "", nil
	}
	return m.admit(ctx, env, in)
}

// admit handles a push, ping or plain message. A closing Messenger rejects all but pushes, whose
// senders could not be told. in is nil for a message of this node itself.
func (m *Messenger) admit(ctx context.Context, env *codec.Envelope, in *sp.Inbound) (s codec.Status, text string, body []byte) {
	if ctx.Err() != nil {
		// The connection has ended, or a plain message has waited too long for a slot.
		return m.countResult(env, codec.StatusBusy), "not started before the deadline", nil
	}
	if env.Kind == codec.KindPush {
		if m.handedOff.offer(ctx, env, in) {
			return codec.StatusOK, "", nil
		}
		return m.handle(ctx, env, in)
	}
	g := m.enterHandler(in)
	if g == nil {
		return m.countResult(env, codec.StatusClosing), "", nil
	}
	defer g.Leave()
	if env.Kind == codec.KindPing {
		return m.countResult(env, codec.StatusOK), "", nil
	}
	return m.handle(ctx, env, in)
}

// isReceiver reports whether env is addressed to this instance.
func (m *Messenger) isReceiver(env *codec.Envelope) bool {
	return env.To == m.name && (env.ToInstance == 0 || env.ToInstance == m.instance)
}

// encode returns the frame of r. Its body leaves from where it is, if the connection allows that.
// Status and size are within the bounds of the format: see answerFor.
func encode(in *sp.Inbound, r *codec.Reply) (frame []byte) {
	if in.Attach(r.Body) {
		frame, _ = r.AppendHead(in.Scratch)
	} else {
		frame, _ = r.Append(in.Scratch)
	}
	return frame
}

// isControl reports whether env is about connections, and no message.
func (m *Messenger) isControl(env *codec.Envelope) bool {
	if env.Kind != codec.KindPing || !m.isReceiver(env) {
		return false
	}
	switch env.Topic {
	case protocol.TopicHello, protocol.TopicSplice:
		return m.cfg.level >= protocol.LevelHeaders
	case protocol.TopicPushed:
		return m.cfg.level >= protocol.LevelPushSeries
	}
	return false
}

// onControl answers a hello, a question about pushes, or a request to relay.
func (m *Messenger) onControl(conn *inboundConn, env *codec.Envelope, in *sp.Inbound) (_ codec.Status, text string, body []byte) {
	switch env.Topic {
	case protocol.TopicHello:
		conn.hello(env, in)
		return codec.StatusOK, "", []byte{byte(m.cfg.level)}
	case protocol.TopicPushed:
		return codec.StatusOK, "", m.order.confirmation(env)
	}
	return m.refuseSplice()
}

// inboundConn is the state of one inbound connection.
type inboundConn struct {
	relayed atomic.Pointer[net.Addr]    // a relayedAddr, if a relay splices the connection
	sender  atomic.Pointer[instanceKey] // of its first authenticated call
	rtt     atomic.Int64                // a time.Duration, measured at that call

	permits     jobs.Slots // one for each of the user's calls at its handler; see recv_turns.go
	sizePermits sync.Once

	// Only the goroutine that reads the connection uses these. If another takes over from a slow
	// handler, it runs no call inline until that handler has returned.
	calls       []*knownRoute
	run         once.Run      // of the call at its handler
	contexts    []callContext // for the next calls
	pushes      []*knownRoute // by the index of their short frames
	lane        *lane
	start       series.Start
	base        uint64 // see codec.Definition
	shortFrames uint64 // short frames so far
	fullFrames  uint64 // other pushes so far
	block       []byte // see own

	intake *intake // nil: not needed yet
}

func inboundConnOf(in *sp.Inbound) *inboundConn {
	v := in.Session()
	if v == nil {
		// The message has no connection to remember anything on.
		return new(inboundConn)
	}
	if conn, ok := v.Load().(*inboundConn); ok {
		return conn
	}
	v.CompareAndSwap(nil, new(inboundConn))
	return v.Load().(*inboundConn)
}

// noteSender records whose connection it is. env is authenticated.
func (conn *inboundConn) noteSender(env *codec.Envelope, in *sp.Inbound) {
	if conn.sender.Load() == nil {
		first := *in // friend.Of would move every Inbound to the heap
		conn.rtt.Store(int64(friend.Of(&first).RoundTrip(in)))
		conn.sender.Store(&instanceKey{env.From, env.ID.Instance()})
	}
}

func (conn *inboundConn) roundTrip() time.Duration { return time.Duration(conn.rtt.Load()) }

func (conn *inboundConn) isOf(key instanceKey) bool {
	sender := conn.sender.Load()
	return sender != nil && *sender == key
}
