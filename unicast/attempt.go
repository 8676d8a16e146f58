package unicast

import (
	"context"
	"errors"
	"math/rand/v2"
	"time"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/sp"
	"github.com/parley-mesh/parley/unicast/internal/peer"
	"github.com/parley-mesh/parley/unicast/internal/slots"
)

// resume continues a call on the general way, after the fast way got x.Reply or err. It releases the link.
func (m *Messenger) resume(ctx context.Context, t *peer.Target, kind codec.Kind, id codec.ID, x *sp.Exchange, begun time.Time, err error) (reply []byte, failure *Error) {
	c, l := m.newCallState(ctx), t.Link
	defer m.releaseCallState(c)
	env := &codec.Envelope{Kind: kind, ID: id, From: m.name, To: t.Node, Topic: t.Topic, Body: x.Body}
	c.retry = retry{addressed: true, instance: l.Endpoint.Instance, first: begun}
	c.lazy.Until, c.options.restartWait, c.used = x.Deadline, m.cfg.RestartWait, true
	var class retryClass
	if x.Extended {
		// A slow link has kept the attempt going beyond Config.Timeout.
		m.renewTimeout(c, err)
	}
	if err != nil {
		_, failure, class = m.notAnswered(c.ctx, l, begun, peer.Cause(err))
	} else {
		reply, failure, class = m.decodeReply(c, l, env, x.Reply)
	}
	l.Release()
	if failure == nil {
		return reply, nil
	}
	return m.retryAfter(c, env, class, failure)
}

// callChecked is the general way for a message of the user.
func (m *Messenger) callChecked(ctx context.Context, kind codec.Kind, node, topic string, body, into []byte, options []CallOption) ([]byte, error) {
	if kind != codec.KindPush {
		t := &m.timings.calls[kind]
		defer t.Stop(t.Start(rand.Uint64()))
	}
	if err := userTopic(topic); err != nil {
		return m.counters.addCall(kind, node, body, nil, notDelivered("", err))
	}
	return m.callUnchecked(ctx, kind, node, topic, body, into, m.cfg.MaxMessage, m.cfg.RestartWait, options)
}

// callUnchecked is a call to any topic, of a body of up to maxBody bytes, which waits
// up to restartWait for a node that is gone.
func (m *Messenger) callUnchecked(ctx context.Context, kind codec.Kind, node, topic string, body, into []byte, maxBody int, restartWait time.Duration, options []CallOption) ([]byte, error) {
	g := m.enterCall()
	if g == nil {
		return m.counters.addCall(kind, node, body, nil, notDelivered("", ErrClosed))
	}
	defer g.Leave()
	if len(body) > maxBody {
		return m.counters.addCall(kind, node, body, nil,
			notDelivered("", &codec.LimitError{What: "body", Size: len(body), Limit: maxBody}))
	}
	if ctx.Err() != nil {
		return m.counters.addCall(kind, node, body, nil, notDelivered("", await.Cause(ctx)))
	}
	c := m.newCallState(ctx)
	defer m.releaseCallState(c)
	c.into, c.options.restartWait = into, restartWait
	for _, o := range options {
		o.setIn(&c.options)
		c.used = true
	}
	env := codec.Envelope{Kind: kind, From: m.name, To: node, Topic: topic, Body: body}
	// Parley's own packages put the user's headers into their bodies.
	if kind != codec.KindPing && !reservedTopic(topic) {
		env.Headers = codec.HeadersFrom(ctx)
	}
	if c.used {
		if err := c.options.begin(kind, node); err != nil {
			return m.counters.addCall(kind, node, body, nil, notDelivered("", err))
		}
		env.Extras = c.options.extras
	}
	toSelf := node == m.name && m.handler != nil
	var held error
	if !toSelf && !m.cfg.trustGate.IsOpen() {
		// This node may have missed a revocation, as after a sleep.
		waiting, stop := c.waiting()
		held = m.awaitTrustGate(waiting)
		stop()
	}
	var reply []byte
	var failure *Error
	switch {
	case held != nil:
		failure = notDelivered("", held)
		c.options.markExpired(failure)
	case codec.IsGroup(node):
		reply, failure = m.groups.call(c, env)
	case toSelf && kind == codec.KindPush:
		failure = m.own.push(c.ctx, m, &env)
	case toSelf:
		reply, failure = m.own.exchange(c, m, env)
	case kind == codec.KindPush:
		failure = m.push(c, &env)
	default:
		reply, failure = m.exchange(c, &env)
		if c.options.via != nil && failure == nil {
			*c.options.via = c.via
		}
	}
	if topic == statusTopic {
		// Watching a node must not show as traffic.
		kind = codec.KindPing
	}
	return m.counters.addCall(kind, node, body, reply, failure)
}

// exchange sends env over the network, until it is answered or no retry can help.
func (m *Messenger) exchange(c *callState, env *codec.Envelope) ([]byte, *Error) {
	reply, failure, class := m.attempt(c, env)
	if failure == nil {
		return reply, nil
	}
	return m.retryAfter(c, env, class, failure)
}

// attempt tries once to send env to its node.
func (m *Messenger) attempt(c *callState, env *codec.Envelope) (reply []byte, failure *Error, class retryClass) {
	c.via = ""
	l, failure := m.linkFor(c, env)
	if failure != nil {
		return nil, failure, classOf(failure, env.To)
	}
	defer l.Release()
	if c.options.trace != nil {
		c.traceWay(l)
	}
	return m.exchangeOn(c, l, env)
}

// linkFor returns an open link to the node of env. Its Release must follow.
func (m *Messenger) linkFor(c *callState, env *codec.Envelope) (*peer.Link, *Error) {
	if l := m.pool.Enter(peer.Calls, env.To); l != nil {
		return l, nil
	}
	patience := peer.UntilOpen
	if env.Kind == codec.KindPing { // it reports a failed dial, and does not wait for a better one
		patience = peer.FirstDial
	}
	waiting, stop := c.waiting()
	defer stop()
	l, failure := m.connect(waiting, peer.Calls, env.To, patience)
	// Without a URL the Directory had no endpoint, and nothing was dialed.
	if failure != nil && failure.URL != "" {
		c.step("connect", failure.URL, failure)
	}
	return l, failure
}

// exchangeOn writes env to l, or to the bulk connection beside it, and waits for the reply.
func (m *Messenger) exchangeOn(c *callState, l *peer.Link, env *codec.Envelope) ([]byte, *Error, retryClass) {
	url := l.Endpoint.URL
	if env.Kind != codec.KindPing { // a ping reports on the node, however busy its handler is
		class := peer.ClassOf(env.Topic, isJob(env))
		waiting, stop := c.waiting()
		defer stop()
		var slot slots.Slot
		if c.options.claim == nil || l.NeedsSlot(waiting) {
			var err error
			slot, err = l.TakeSlot(waiting, class, env.Topic, len(env.Body))
			if err == sp.ErrConnectionLost {
				// The link was retired during the wait.
				return nil, notDelivered(url, err), notSent
			} else if err != nil {
				// The call's time or its TTL has run out.
				return nil, notDelivered(url, err), final
			}
			defer slot.Release()
		}
		c.step("slot", "", nil)
		if class, ok := l.BulkFor(&slot, class, env.Topic, len(env.Body)); ok {
			// Without a bulk connection the call stays on the one for calls.
			if bulk := l.Bulk(waiting, class); bulk != nil {
				defer bulk.Release()
				l = bulk
			}
		}
	}
	level := codec.LinksProtocol
	// Only headers depend on the peer's release, so other calls need not ask for it.
	if !env.Headers.IsZero() {
		var err error
		level, err = l.Protocol(c.ctx)
		if err != nil {
			return nil, notDelivered(url, err), notSent
		}
	}
	begun := m.now()
	if err := m.encodeHead(c, l, env, level, begun); err != nil {
		return nil, notDelivered(url, err), final
	}
	c.step("encode", "", nil)
	x, ctx := sp.Exchange{Head: c.encoder.Head, Body: env.Body, Reply: c.into}, c.ctx
	if env.Kind != codec.KindRequest {
		x.Reply = c.ack[:0]
	}
	var unseen time.Duration
	if l.Spliced {
		// The third node acknowledges bytes before the peer has them, so their progress cannot be seen.
		unseen = l.EnterRelay(len(env.Body))
		defer l.LeaveRelay(len(env.Body))
	}
	if c.limit != nil {
		// The caller has set no deadline. The connection keeps the time, and extends it while bytes move.
		ctx, x.Deadline, x.Patience = c.limit.Parent, c.limit.Until.Add(unseen), m.cfg.Timeout+unseen
	}
	if err := l.Conn.Do(ctx, &x); err != nil {
		if x.Extended || unseen > 0 {
			m.renewTimeout(c, err)
		}
		return m.notAnswered(c.ctx, l, begun, peer.Cause(err))
	}
	l.NoteReply(env.Topic, len(x.Reply))
	if !c.used && env.Kind != codec.KindPing && !reservedTopic(env.Topic) {
		// The next call like this one can take the fast way.
		l.Prepare(env)
	}
	return m.decodeReply(c, l, env, x.Reply)
}

// encodeHead gives env its id and remaining time, and encodes its head for a peer of that protocol level.
func (m *Messenger) encodeHead(c *callState, l *peer.Link, env *codec.Envelope, level int, now time.Time) error {
	if err := m.address(c, env, l, now); err != nil {
		return err
	}
	if level < 2 {
		env = m.withoutHeaders(env)
	}
	c.encoder.Head = c.encoder.Head[:0]
	return c.encoder.Append(env)
}

// decodeReply checks that frame, which came over l, answers env.
func (m *Messenger) decodeReply(c *callState, l *peer.Link, env *codec.Envelope, frame []byte) ([]byte, *Error, retryClass) {
	url := l.Endpoint.URL
	reply, err := codec.ParseReply(frame, m.cfg.maxReply(env.Topic))
	// A peer that could not read the envelope cannot repeat its id.
	if err == nil && reply.ID != env.ID && !(reply.Status == codec.StatusMalformed && reply.ID == codec.ID{}) {
		err = peer.ErrWrongReply
	}
	if err != nil {
		if _, tooLarge := errors.AsType[*codec.LimitError](err); !tooLarge {
			l.Retire(sp.ErrConnectionLost) // its further replies cannot be trusted
		}
		return nil, &Error{URL: url, Outcome: Unknown, Err: err}, final
	}
	c.step("reply", "", nil)
	if reply.Status == codec.StatusWrongNode || reply.Status == codec.StatusClosing {
		// A retry must look the node up and dial again.
		l.Retire(nil)
	}
	if l.Via != "" {
		m.counters.relayed.Add(1)
		c.via, url = l.Via, "via "+l.Via
	}
	return m.readReply(c, env, &reply, url)
}

// readReply interprets the reply to env, which came from url.
func (m *Messenger) readReply(c *callState, env *codec.Envelope, reply *codec.Reply, url string) ([]byte, *Error, retryClass) {
	c.note = replyNote{reply.Room, reply.Status == codec.StatusMalformed && reply.ID == codec.ID{}}
	f := final
	switch reply.Status {
	case codec.StatusWrongNode:
		// Whoever answered knows nothing of earlier copies, so those may still have been handled.
		f = rejected
	case codec.StatusClosing:
		// The instance looks for an earlier copy before it rejects one, so it has handled none.
		c.retry.mayBeHandled = false
		f = rejected
	case codec.StatusForgotten:
		if c.options.idempotent && reply.Text == "" { // with a text, a handler of this instance has just had it
			c.retry.mayBeHandledEarlier, c.retry.mayBeHandled, c.retry.addressed = true, false, false // it goes as a new message
			f = notSent
		}
	case codec.StatusMalformed: // an old release cannot read a resent copy, but may have handled the first
		if isKeyReused(reply) {
			c.retry.mayBeHandled = false
		}
	case codec.StatusUnproven, codec.StatusForbidden: // rejected without a check for an earlier copy
	default: // the instance answers all copies alike
		c.retry.mayBeHandled = false
	}
	if env.Kind != codec.KindRequest {
		reply.Body = nil
	}
	body, failure := outcome(env, reply)
	if failure != nil {
		failure.URL = url
	}
	return body, failure, f
}
