package unicast

import (
	"context"
	"sync/atomic"
	"time"

	"github.com/parley-mesh/parley/internal/monitor/meter"
	"github.com/parley-mesh/parley/internal/net/flush"
	"github.com/parley-mesh/parley/internal/protocol"
	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
	"github.com/parley-mesh/parley/internal/wiring"
	"github.com/parley-mesh/parley/sp"
	"github.com/parley-mesh/parley/unicast/internal/once"
)

// This file passes admitted calls to a wiring.Starter or a wiring.JobStarter, which answers them without a goroutine for each.

// start offers a call to its handler if that is a Starter. It sets e.isPending if the Starter accepts the call, and
// otherwise has no effect.
func (m *Messenger) start(e *execution, env *wirefmt.Envelope, in *sp.Inbound) {
	if in != nil && e.job != nil && protocol.IsReserved(env.Topic) {
		m.startReserved(e, env, in)
		return
	}
	// Only Handle applies Config.HandleTimeout, and records queries.
	if in == nil || !isSheddable(env) || m.cfg.exceedsLimit(env.Timeout) {
		return
	}
	h, _ := find(m.handler, env.Topic)
	starter, ok := h.(wiring.Starter[Message])
	if !ok || queryIDOf(env) != "" {
		return
	}
	later, b, ok := inbound.Later(in)
	if !ok {
		return
	}
	if b == nil { // the call has had to wait, so this goroutine no longer reads the connection
		later.Drop()
		return
	}
	p := m.newPending(e, env, later)
	p.span = m.timings.handlers[env.Kind].Start(env.ID.Seq())
	msg, returned := &inboundConnOf(in).started, false
	defer func() {
		*msg = Message{}
		if !returned {
			p.answerPanic(recover())
		}
	}()
	m.fill(msg, env, in)
	if !starter.Start(p, msg, b) {
		e.isPending = false
		m.handling.Add(-1)
		later.Drop()
	}
	returned = true
}

// startReserved is like start, but for a job on a reserved topic.
func (m *Messenger) startReserved(e *execution, env *wirefmt.Envelope, in *sp.Inbound) {
	found, _ := m.groups.limiters.Load(env.Topic)
	reserved, _ := found.(reservedSlots)
	if reserved.start == nil {
		return
	}
	if later, _, ok := inbound.Later(in); ok {
		reserved.start(m.withCaller(e.handlerContext(env), in), env.From, ownedBody(in, env.Body), m.newPending(e, env, later).Finish)
	}
}

func (m *Messenger) newPending(e *execution, env *wirefmt.Envelope, later wiring.Later) *pendingMessage {
	p := &pendingMessage{m: m, e: e, env: *env, later: later}
	p.env.Body, e.isPending = nil, true
	m.noteHandler()
	m.handling.Add(1)
	return p
}

// pendingMessage implements wiring.Pending. It counts as a running handler, so Shutdown and Close wait for it.
type pendingMessage struct {
	m        *Messenger
	e        *execution
	env      wirefmt.Envelope // without the body
	later    wiring.Later
	span     meter.Span
	answered atomic.Bool // prevents a second answer if Start panics after handing p off
}

// Finish answers the message. The arguments reply and err have the same meaning as the results of
// Handler.Handle. The answer is sent when b is flushed.
//
// Finish must be called exactly once, from any goroutine, and p must not be used afterward. It never blocks,
// calls the Handler or retains reply.
func (p *pendingMessage) Finish(reply []byte, err error, b *flush.Batch) {
	if p.answered.Swap(true) {
		// Start panicked after handing p off, and answerPanic has already answered.
		return
	}
	p.m.timings.handlers[p.env.Kind].Stop(p.span)
	if len(reply) == 0 {
		reply = nil // a nil reply is recorded in a single bit
	}
	status, text, body := p.m.answerFor(p.e, &p.env, nil, reply, err)
	p.answer(once.Answer{Status: status, Text: text, Body: body}, b)
}

// Err returns nil while the context that Handler.Handle would have received is active, and its cause once it is done.
// Err does not acquire any lock that is held during a call to Starter.Start.
func (p *pendingMessage) Err() error {
	if p.e.Err() == nil {
		return nil
	}
	return context.Cause(p.e)
}

func (p *pendingMessage) Deadline() time.Time { return p.e.Until }

// answerPanic answers a message whose Starter did not return normally. v is the result of recover.
func (p *pendingMessage) answerPanic(v any) {
	text := p.m.reportPanic(&p.env, nil, v)
	if !p.answered.Swap(true) {
		p.answer(once.Answer{Status: wirefmt.StatusHandlerPanic, Text: text}, nil)
	}
}

func (p *pendingMessage) answer(a once.Answer, b *flush.Batch) {
	m, env := p.m, &p.env
	m.countResult(env, a.Status)
	m.handling.Add(-1)
	p.e.lent = true
	m.finish(p.e, env, a)
	if m.wasAbortedByClose(a.Status) {
		p.later.Drop()
		return
	}
	r := wirefmt.Reply{ID: env.ID, Status: a.Status, Text: a.Text, Body: a.Body}
	if job := p.e.job; job != nil {
		r.Room = uint16(1 + job.slots.Capacity(job.roundTrip))
	}
	var memory [replyHead]byte
	head, _ := r.AppendHead(memory[:0]) // cannot fail, because answerFor enforces the format's limits
	p.later.Reply(head, a.Body, b)
}
