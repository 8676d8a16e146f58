package unicast

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"time"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/auth/gate"
	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/protocol"
	"github.com/parley-mesh/parley/sp"
	"github.com/parley-mesh/parley/unicast/internal/peer"
	"github.com/parley-mesh/parley/unicast/internal/wait"
)

// This file has the state of an outgoing call, and the entries to the general way. A call to another node goes on
// in retry.go, which repeats the steps of attempt.go.

// callState is the reusable state of one call.
type callState struct {
	ctx      context.Context // the caller's, or limit
	limit    *wait.Lazy      // Config.Timeout around the caller's context; nil if that has a deadline
	lazy     wait.Lazy       // the memory of the first limit
	renewals int             // of limit

	encoder peer.Encoder
	ack     [replyHead]byte // reused for acknowledgements
	into    []byte          // the memory of RequestInto

	via     string // the relay of the last attempt
	options callOptions
	retry   retry
	note    replyNote
	used    bool // options or retry need a reset
}

// newCallState returns the state for a call within ctx, or within Config.Timeout. releaseCallState must follow.
func (m *Messenger) newCallState(ctx context.Context) *callState {
	c := m.idleCalls.Get().(*callState)
	c.ctx = ctx
	if _, ok := ctx.Deadline(); !ok {
		c.lazy.Parent, c.lazy.Until = ctx, m.now().Add(m.cfg.Timeout)
		c.ctx, c.limit = &c.lazy, &c.lazy
	}
	return c
}

// releaseCallState recycles c, unless another goroutine may hold its context.
func (m *Messenger) releaseCallState(c *callState) {
	if c.limit != nil {
		if c.lazy.IsReal() { // as after a renewal, which has stopped it
			c.limit.Stop()
			return
		}
		c.limit, c.lazy.Parent = nil, nil
	}
	c.ctx, c.into = nil, nil
	c.retry.addressed = false
	if c.used {
		c.options, c.retry, c.used = callOptions{}, retry{}, false
	}
	m.idleCalls.Put(c)
}

// maxRenewals bounds a call on a link that always breaks before it has carried the whole message.
const maxRenewals = 3

// renewTimeout starts Config.Timeout anew, after a slow link has used up the time of an attempt that failed
// with err. A retry would find none left.
func (m *Messenger) renewTimeout(c *callState, err error) {
	if c.limit == nil || c.renewals == maxRenewals || errors.Is(err, context.DeadlineExceeded) {
		// The deadline is the caller's own, the renewals are used up, or the attempt has timed out by itself.
		return
	}
	if until := m.now().Add(m.cfg.Timeout); until.After(c.limit.Until) {
		c.limit.Stop()
		c.limit = &wait.Lazy{Parent: c.limit.Parent, Until: until}
		c.ctx = c.limit
		c.renewals++
	}
}

func (c *callState) deadline() time.Time {
	deadline, _ := c.ctx.Deadline()
	return deadline
}

// timeout returns the time that the receiver's handler gets.
func (c *callState) timeout(now time.Time) time.Duration {
	left := c.deadline().Sub(now)
	if j := c.options.job; j != nil && j.Timeout > 0 {
		left = min(left, j.Timeout)
	}
	return max(left, time.Millisecond)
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
	if kind != codec.KindPing && !protocol.IsReserved(topic) {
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
		failure = m.loopback.push(c.ctx, m, &env)
	case toSelf:
		reply, failure = m.loopback.exchange(c, m, env)
	case kind == codec.KindPush:
		failure = m.push(c, &env)
	default:
		reply, failure = m.exchange(c, &env)
		if c.options.via != nil && failure == nil {
			*c.options.via = c.via
		}
	}
	if topic == protocol.TopicStatus {
		// Watching a node must not show as traffic.
		kind = codec.KindPing
	}
	return m.counters.addCall(kind, node, body, reply, failure)
}

// awaitTrustGate holds up a call while this node may have missed a revocation. Package sp would hold its bytes anyway.
// But here no receiver is chosen yet, and a call whose time runs out is known not to be delivered.
func (m *Messenger) awaitTrustGate(ctx context.Context) error {
	for {
		retry, err := m.cfg.trustGate.Opening()
		if retry == nil {
			return err
		}
		select {
		case <-retry:
		case <-ctx.Done():
			return fmt.Errorf("%w: %w", gate.ErrShut, await.Cause(ctx))
		case <-m.pool.Closing():
			return ErrClosed
		}
	}
}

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
