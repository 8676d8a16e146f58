package unicast

import (
	"context"
	"sync/atomic"
	"time"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/limit/timeout"
	"github.com/parley-mesh/parley/internal/monitor/meter"
	"github.com/parley-mesh/parley/internal/net/flush"
	"github.com/parley-mesh/parley/internal/protocol"
	"github.com/parley-mesh/parley/internal/wiring"
	"github.com/parley-mesh/parley/sp"
	"github.com/parley-mesh/parley/unicast/internal/jobs"
	"github.com/parley-mesh/parley/unicast/internal/once"
	"github.com/parley-mesh/parley/unicast/internal/peer"
)

// A startRoute caches the handler lookup and the authorization for one combination of message kind, sender and topic on
// a connection.
type startRoute struct {
	rules   rulesVersion
	env     codec.Envelope // only Kind, From and Topic are set
	handler Handler
	starter wiring.Starter[Message] // nil if the messages must take the slow path
}

// intake holds an inbound connection's state for passing messages to a Starter. Only the goroutine that reads the
// connection uses it.
type intake struct {
	routes [maxCallRoutes]*startRoute
	added  int
	env    codec.Envelope
	msg    Message
}

// detachIfMayBlock lets another goroutine take over reading the connection if handling env may block, so that later
// messages for a Starter are not delayed. Duplicates can block while they wait for the original's result. So can the
// handlers for outboxes, broadcasts and subscription groups.
func detachIfMayBlock(env *codec.Envelope, in *sp.Inbound) {
	class := peer.ClassOf(env.Topic, isJob(env))
	if env.Extras.Resent || env.Extras.Key != "" || class == peer.Outbox || class == peer.Broadcast || class == peer.Jobs && protocol.IsReserved(env.Topic) {
		inbound.Detach(in)
	}
}

func isStarter(h Handler) bool {
	_, ok := h.(wiring.Starter[Message])
	return ok
}

// onIntake passes a message to its Starter if the message passes all checks and can be admitted without waiting. It
// runs on the goroutine that reads the connection. If it returns false, it had no effect, and onRequest handles the
// message.
func (m *Messenger) onIntake(in *sp.Inbound, b *flush.Batch) bool {
	if !m.hasStarter.Load() {
		// Without a Starter, avoid parsing each call twice.
		return false
	}
	conn := inboundConnOf(in)
	if conn.intake == nil {
		conn.intake = new(intake)
	}
	env, msg := &conn.intake.env, &conn.intake.msg
	defer func() { env.Body, *msg = nil, Message{} }()
	if m.readEnvelope(env, in) != nil || !m.isStartable(env) || conn.relayed.Load() != nil {
		return false
	}
	r := m.startRouteFor(conn.intake, env, in)
	if r.starter == nil {
		return false
	}
	p := &pendingMessage{m: m, route: r, id: env.ID}
	if !p.admit(conn, env, in) {
		return false
	}
	conn.noteSender(env, in)
	p.ctx.roundTrip = conn.roundTrip()
	msg.fill(env, in)
	p.start(msg, b)
	return true
}

// isStartable reports whether env may be passed to a Starter. It must be the first attempt of an application call to
// this instance, and its sender must be waiting for the handler's result.
func (m *Messenger) isStartable(env *codec.Envelope) bool {
	switch x := &env.Extras; {
	case env.Kind != codec.KindSend && env.Kind != codec.KindRequest, x.Resent, x.Accept:
		return false
	case x.Key != "" && isJob(env): // a duplicate must not take a slot
		return false
	case queryIDOf(env) != "": // only the slow path records queries
		return false
	}
	return !protocol.IsReserved(env.Topic) && m.isReceiver(env) && !m.cfg.exceedsLimit(env.Timeout)
}

func (m *Messenger) startRouteFor(t *intake, env *codec.Envelope, in *sp.Inbound) *startRoute {
	rules := m.rules()
	for _, r := range t.routes {
		if r != nil && r.env.Topic == env.Topic && r.env.Kind == env.Kind && r.env.From == env.From && r.rules == rules {
			return r
		}
	}
	r := &startRoute{rules: rules, env: codec.Envelope{Kind: env.Kind, From: env.From, Topic: env.Topic}}
	if m.isProven(env, in) {
		r.handler, _ = find(m.handler, env.Topic)
		r.starter, _ = r.handler.(wiring.Starter[Message])
	}
	t.routes[t.added%len(t.routes)] = r
	t.added++
	return r
}

// admit acquires the resources needed to run a handler, without blocking. If any is unavailable, admit releases the
// others and returns false.
func (p *pendingMessage) admit(conn *inboundConn, env *codec.Envelope, in *sp.Inbound) (ok bool) {
	m := p.m
	p.later, ok = inbound.Later(in)
	if !ok {
		return false
	}
	if !m.handlers.Enter() {
		p.later.Drop()
		return false
	}
	p.ctx.Parent, p.ctx.Until, p.ctx.run.Context = m.ctx, inbound.ReadAt(in).Add(m.cfg.handlingTime(env.Timeout)), &p.ctx.Lazy
	if isJob(env) {
		ok = p.takeSlot(env)
	} else if ok = conn.tryAcquirePermit(m.cfg.concurrentCalls()); ok {
		p.permitConn = conn
	}
	if ok && p.beginNew(env) {
		return true
	}
	if ok {
		// The message is a duplicate, or its key exceeds Config.MaxKeys. The slow path must answer it.
		p.release(0)
	}
	m.handlers.Leave()
	p.later.Drop()
	return false
}

// beginNew records the sequence number and the idempotency key of env, and reports whether both were new. If either
// is a duplicate, it records neither.
func (p *pendingMessage) beginNew(env *codec.Envelope) bool {
	beginNumber := func() bool { return p.m.seen.BeginNew(&p.ctx.run, env, env.ID.Seq(), len(env.Body)) }
	if env.Extras.Key == "" {
		return beginNumber()
	}
	first, isFirst := p.m.keys.BeginIf(env.From, env.Extras.Key, once.ContentOf(env), beginNumber)
	if isFirst {
		p.keyed = first
	}
	return isFirst
}

func (p *pendingMessage) takeSlot(env *codec.Envelope) bool {
	g, j := &p.m.groups, &env.Extras.Job
	count := g.countersOf(j)
	count.active.Add(1) // must precede the membership check, or DrainGroup could miss the job
	if g.serves(j, env.Topic) {
		slots := g.slotsFor(j, env.Topic)
		if slots == nil || !isTooLate(slots, env) && slots.AdmitNow(jobs.TicketID{From: env.From, Number: j.Ticket}, j.RTT) {
			count.running.Add(1)
			p.job, p.count, p.begun = runningJob{j.Group, jobs.BoundRTT(j.RTT), slots}, count, time.Since(p.m.started)
			p.ctx.job, p.hadTicket = &p.job, j.Ticket != 0
			return true
		}
	}
	count.active.Add(-1)
	return false
}

// pendingMessage implements wiring.Pending. It counts as a running handler, so Shutdown and Close wait for it.
type pendingMessage struct {
	m        *Messenger
	route    *startRoute
	id       codec.ID
	ctx      execution
	later    wiring.Later
	span     meter.Span
	answered atomic.Bool // prevents a second answer if Start panics after handing p off

	permitConn *inboundConn // the connection whose concurrency permit p holds; nil for a job
	keyed      *once.Keyed  // nil without an idempotency key

	// These fields are set only for a job (a message to a group).
	job       runningJob
	count     *groupCounters
	hadTicket bool
	begun     time.Duration // when the handler started, relative to Messenger.started
}

// Finish answers the message. The arguments reply and err have the same meaning as the results of
// Handler.Handle. The answer is sent when b is flushed.
//
// Finish must be called exactly once, from any goroutine, and p must not be used afterward. It never blocks,
// calls the Handler or retains reply.
func (p *pendingMessage) Finish(reply []byte, err error, b *flush.Batch) {
	if p.answered.Swap(true) {
		// Start panicked after handing p off, and recoverPanic has already answered.
		return
	}
	env := &p.route.env
	p.m.timings.handlers[env.Kind].Stop(p.span)
	if len(reply) == 0 {
		reply = nil // a nil reply is recorded in a single bit
	}
	status, text, body := p.m.answerFor(&p.ctx, env, nil, reply, err)
	p.answer(once.Answer{Status: status, Text: text, Body: body}, b)
}

// Err returns nil while the context that Handler.Handle would have received is active, and its cause once it is done.
// Err does not acquire any lock that is held during a call to Starter.Start.
func (p *pendingMessage) Err() error {
	if p.ctx.Err() == nil {
		return nil
	}
	return context.Cause(&p.ctx)
}

func (p *pendingMessage) Deadline() time.Time { return p.ctx.Until }

func (p *pendingMessage) start(msg *Message, b *flush.Batch) {
	m := p.m
	m.watchSenders()
	p.span = m.timings.handlers[msg.Kind].Start(p.id.Seq())
	returned := false
	defer p.recoverPanic(&returned)
	if !p.route.starter.Start(p, msg, b) {
		// Copy the message, because the connection reuses its memory for the next read.
		own := *msg
		own.Body = copied(msg.Body)
		go p.handle(own) // p.later makes the connection wait for this goroutine
	}
	returned = true
}

func (p *pendingMessage) handle(msg Message) {
	returned := false
	defer p.recoverPanic(&returned)
	reply, err := handleWithin(&p.ctx, p.route.handler, timeout.None, msg)
	returned = true
	p.Finish(reply, err, nil)
}

// recoverPanic answers the message with a panic status if the handler did not return normally. It must be deferred.
func (p *pendingMessage) recoverPanic(returned *bool) {
	if *returned {
		return
	}
	text := p.m.reportPanic(&p.route.env, nil, recover())
	if !p.answered.Swap(true) {
		p.answer(once.Answer{Status: codec.StatusHandlerPanic, Text: text}, nil)
	}
}

func (p *pendingMessage) answer(a once.Answer, b *flush.Batch) {
	m := p.m
	r := codec.Reply{ID: p.id, Status: a.Status, Text: a.Text, Body: a.Body}
	if a.Status != codec.StatusOK {
		m.countResult(&p.route.env, a.Status)
	}
	p.ctx.Stop()
	if p.count == nil {
		p.release(0)
	} else {
		p.job.slots.Observe(p.route.env.Topic, m.started.Add(p.begun), p.ctx.Until, p.hadTicket)
		// The reply to a job reports this member's remaining capacity.
		p.release(p.count.record(a.Status, time.Since(m.started)-p.begun))
		r.Room = uint16(1 + p.job.slots.Capacity(p.job.roundTrip))
	}
	if p.keyed != nil {
		m.keys.Finish(p.keyed, a)
	}
	m.seen.Finish(&p.ctx.run, a, true)
	m.handlers.Leave()
	if m.wasAbortedByClose(a.Status) {
		p.later.Drop()
		return
	}
	var memory [replyHead]byte
	head, _ := r.AppendHead(memory[:0]) // cannot fail, because answerFor enforces the format's limits
	p.later.Reply(head, a.Body, b)
}

// release frees the connection's concurrency permit or, for a job, its slot. took is the job's duration, or 0 to
// leave it out of the slot statistics.
func (p *pendingMessage) release(took time.Duration) {
	if p.count == nil {
		p.permitConn.releasePermit()
		return
	}
	p.count.running.Add(-1)
	if p.job.slots != nil {
		p.job.slots.Finish(took)
	}
	p.count.active.Add(-1)
}
