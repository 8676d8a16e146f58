package unicast

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/protocol"
	"github.com/parley-mesh/parley/internal/protocol/wiretext"
	"github.com/parley-mesh/parley/sp"
	"github.com/parley-mesh/parley/unicast/internal/peer"
	"github.com/parley-mesh/parley/unicast/internal/slots"
)

// This file has one attempt of a call: it connects, takes a slot, writes the message and interprets the reply.

// attempt tries once to send env to its node.
func (m *Messenger) attempt(c *callState, env *codec.Envelope) (reply []byte, failure *Error, class retryClass) {
	c.via = ""
	l, failure := m.linkFor(c, env)
	if failure != nil {
		return nil, failure, classOf(failure, env.To)
	}
	defer l.Release()
	if c.options.trace != nil {
		c.traceRoute(l)
	}
	return m.exchangeOn(c, l, env)
}

// linkFor returns an open link to the node of env. Its Release must follow.
func (m *Messenger) linkFor(c *callState, env *codec.Envelope) (*peer.Link, *Error) {
	if l := m.pool.Enter(peer.Calls, env.To); l != nil {
		return l, nil
	}
	policy := peer.UntilOpen
	if env.Kind == codec.KindPing { // it reports a failed dial, and does not wait for a better one
		policy = peer.FirstDial
	}
	waiting, stop := c.waiting()
	defer stop()
	l, failure := m.connect(waiting, peer.Calls, env.To, policy)
	// Without a URL the Directory had no endpoint, and nothing was dialed.
	if failure != nil && failure.URL != "" {
		c.step("connect", failure.URL, failure)
	}
	return l, failure
}

// connect returns an open link to node. Its Release must follow.
func (m *Messenger) connect(ctx context.Context, kind peer.Kind, node string, policy peer.WaitPolicy) (*peer.Link, *Error) {
	l, failure := m.pool.Connect(ctx, kind, node, policy)
	if failure != nil {
		return nil, notDelivered(failure.URL, failure.Err)
	}
	return l, nil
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
			slot, err = l.TakeSlot(waiting, class, env.Topic, len(env.Body), c.shedDeadline(env))
			if err == sp.ErrConnectionLost {
				// The link was retired during the wait.
				return nil, notDelivered(url, err), notSent
			} else if err != nil {
				// The call was shed, or its time or its TTL has run out.
				m.noteIfShed(env.To, env.Topic, err)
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
	level := protocol.LevelLinks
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
	var relayTime time.Duration
	if l.Spliced {
		// The third node acknowledges bytes before the peer has them, so their progress cannot be seen.
		relayTime = l.EnterRelay(len(env.Body))
		defer l.LeaveRelay(len(env.Body))
	}
	if c.limit != nil {
		// The caller has set no deadline. The connection keeps the time, and extends it while bytes move.
		ctx, x.Deadline, x.Patience = c.limit.Parent, c.limit.Until.Add(relayTime), m.cfg.Timeout+relayTime
	}
	if err := l.Conn.Do(ctx, &x); err != nil {
		if x.Extended || relayTime > 0 {
			m.renewTimeout(c, err)
		}
		return m.notAnswered(c.ctx, l, begun, peer.Cause(err))
	}
	l.NoteReply(env.Topic, len(x.Reply))
	if !c.used && env.Kind != codec.KindPing && !protocol.IsReserved(env.Topic) {
		// The next call like this one can take the fast path.
		l.Prepare(env)
	}
	return m.decodeReply(c, l, env, x.Reply)
}

// encodeHead gives env its id and remaining time, and encodes its head for a peer of that protocol level.
func (m *Messenger) encodeHead(c *callState, l *peer.Link, env *codec.Envelope, level int, now time.Time) error {
	if err := m.address(c, env, l, now); err != nil {
		return err
	}
	if level < protocol.LevelHeaders {
		env = m.withoutHeaders(env)
	}
	c.encoder.Head = c.encoder.Head[:0]
	return c.encoder.Append(env)
}

// withoutHeaders returns env for an older release. env keeps its headers for further attempts.
func (m *Messenger) withoutHeaders(env *codec.Envelope) *codec.Envelope {
	if env.Headers.IsZero() {
		return env
	}
	m.counters.headersDropped.Add(1)
	bare := *env
	bare.Headers = codec.Headers{}
	return &bare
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
	c.note = replyInfo{reply.Room, reply.Status == codec.StatusMalformed && reply.ID == codec.ID{}}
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

// notAnswered says what an error of RequestConn.Do means.
func (m *Messenger) notAnswered(ctx context.Context, l *peer.Link, begun time.Time, err error) ([]byte, *Error, retryClass) {
	text := err
	// A link that has finished without being cut off has context.Canceled.
	if cause := l.Err(); cause != nil && cause != context.Canceled && ctx.Err() == nil && !errors.Is(err, cause) {
		text = fmt.Errorf("%w: %w", cause, err) // that is why the connection ended
	}
	f := final
	switch {
	case errors.Is(err, sp.ErrConnectionLost): // first: whatever ended it, the message was out
		l.Retire(nil) // it may not have been noticed yet
		f = lost
	case errors.Is(err, sp.ErrTooLarge):
		// No connection would take this message.
		return nil, notDelivered(l.Endpoint.URL, text), final
	case errors.Is(err, sp.ErrNotSent):
		// The connection has a timer of its own for the call's deadline, which may fire before that of ctx.
		if ctx.Err() == nil && !errors.Is(err, context.DeadlineExceeded) {
			l.Retire(sp.ErrConnectionLost)
			f = notSent
		}
		return nil, notDelivered(l.Endpoint.URL, text), f
	case errors.Is(ctx.Err(), context.DeadlineExceeded) && !l.Conn.LastRead().After(begun):
		// Nothing has come from the peer for the whole time of the call.
		l.Suspect(time.Since(begun))
	}
	return nil, &Error{URL: l.Endpoint.URL, Outcome: Unknown, Err: text}, f
}

// outcome says what reply tells about the message env.
func outcome(env *codec.Envelope, reply *codec.Reply) ([]byte, *Error) {
	if reply.Status == codec.StatusOK {
		return reply.Body, nil
	}
	if isKeyReused(reply) {
		return nil, notDelivered("", &refusal{reply.Text, ErrKeyReused})
	}
	if reply.Status == codec.StatusBusy && strings.Contains(reply.Text, wiretext.Shed) {
		return nil, notDelivered("", &refusal{reply.Text, errShedByPeer})
	}
	if refused := rejections[reply.Status]; refused != nil {
		if strings.Contains(reply.Text, refused.Error()) {
			// The peer's text has the sentinel's words already.
			return nil, notDelivered("", &refusal{reply.Text, refused})
		}
		return nil, notDelivered("", withText(refused, reply.Text))
	}
	remote := &RemoteError{Node: env.To, Topic: env.Topic, Text: reply.Text, Panic: reply.Status == codec.StatusHandlerPanic}
	switch reply.Status {
	case noReply: // only from this node itself
		return nil, &Error{Outcome: Unknown, Err: errKeyRunning}
	case codec.StatusForgotten:
		if reply.Text != "" {
			// A handler ran, and could not tell its result. Without a text, the record of the message is gone.
			return nil, &Error{Outcome: Unknown, Err: &refusal{reply.Text, ErrNoResult}}
		}
		return nil, &Error{Outcome: Unknown, Err: ErrForgotten}
	case codec.StatusHandlerError:
		remote = handlerError(env.To, env.Topic, reply.Text)
		code, output := protocol.ParseExit(reply.Body)
		remote.ExitCode, remote.Output = code, string(output)
	case codec.StatusTimeout:
		// Work that the handler began may still complete.
		remote.cause = context.DeadlineExceeded
		return nil, &Error{Outcome: Unknown, Err: remote}
	}
	return nil, &Error{Outcome: Handled, Err: remote}
}

// rejections are the causes for the statuses that mean NotDelivered.
var rejections = map[codec.Status]error{
	codec.StatusNoHandler: ErrNoListener,
	codec.StatusBusy:      ErrBusy,
	codec.StatusWrongNode: ErrWrongNode,
	codec.StatusClosing:   ErrClosing,
	codec.StatusMalformed: ErrNotUnderstood,
	codec.StatusUnproven:  ErrIdentity,
	codec.StatusForbidden: ErrForbidden,
}

// withText adds the peer's text to err, if there is one.
func withText(err error, text string) error {
	if text == "" {
		return err
	}
	return fmt.Errorf("%w: %s", err, text)
}

// refusal is a sentinel in the peer's words.
type refusal struct {
	text string
	err  error
}

func (r *refusal) Error() string { return r.text }

func (r *refusal) Unwrap() error { return r.err }

func notDelivered(url string, err error) *Error {
	return &Error{URL: url, Outcome: NotDelivered, Err: err}
}
