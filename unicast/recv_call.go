package unicast

import (
	"context"
	"time"

	"github.com/parley-mesh/parley/internal/protocol"
	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
	"github.com/parley-mesh/parley/internal/protocol/wiretext"
	"github.com/parley-mesh/parley/sp"
	"github.com/parley-mesh/parley/unicast/internal/once"
	"github.com/parley-mesh/parley/unicast/internal/peer"
	"github.com/parley-mesh/parley/unicast/internal/wait"
)

// This file admits an incoming call, and releases what it holds once it has an answer. Both are the same whether the
// handler returns the answer, or is a Starter that supplies it later.

// An execution is a Send, Request or job that is being handled. It serves as the handler's context; see Handler.
type execution struct {
	callContext
	sent      time.Time // when the TTL was calculated; never later than that
	run       once.Run  // unused for a call from this node, which is never duplicated
	lent      bool      // the memory of the reply may be reused, so it must be copied before it is cached for retries
	isPending bool      // a Starter will supply the answer

	// These fields are nil unless the execution holds what they refer to.
	releasePermit func()
	gate          *wait.Gate
	keyed         *once.Keyed
	job           *runningJob
}

// newExecution returns the execution of a call that arrived at the given time.
func (m *Messenger) newExecution(env *wirefmt.Envelope, arrived time.Time) *execution {
	e := &execution{sent: arrived}
	e.Parent, e.run.Context = m.ctx, &e.Lazy // the context outlives the connection, because a retry may collect the result
	e.Until, e.neverShed = arrived.Add(m.cfg.handlingTime(env.Timeout)), !isSheddable(env)
	return e
}

// receiveCall handles a call from another node. Senders retry calls, so a duplicate gets the answer of the original.
// ctx is canceled when the connection closes.
func (m *Messenger) receiveCall(ctx context.Context, env *wirefmt.Envelope, in *sp.Inbound) once.Answer {
	conn, e := inboundConnOf(in), m.newExecution(env, inbound.ReadAt(in))
	e.sent, e.roundTrip = inbound.SentAt(in), conn.roundTrip()
	// Only application calls need a permit. Jobs are limited by their slots, and internal calls are exempt.
	if peer.ClassOf(env.Topic, isJob(env)) == peer.User {
		if err := m.acquirePermit(ctx, conn, e, env, in); err != nil {
			return m.rejectWithoutPermit(env, err)
		}
	}
	progress, waiters, a := m.seen.Begin(&e.run, env)
	switch progress {
	case once.IsNew:
		a = m.perform(e, env, in)
	case once.IsForgotten:
		// The original may have been handled, or the caller has canceled it, so the handler must not run.
		e.leavePermit()
		m.counters.of(env).forgotten.Add(1)
		return once.Answer{Status: wirefmt.StatusForgotten}
	case once.IsRunning:
		detachWithBody(env, in)
		a = m.awaitAnswer(ctx, env, waiters)
		fallthrough
	case once.IsAnswered:
		e.leavePermit()
		m.counters.of(env).duplicates.Add(1)
	}
	if m.wasAbortedByClose(a.Status) {
		return once.Answer{Status: noReply}
	}
	return a
}

// wasAbortedByClose reports whether a handler failed because the Messenger was closed. Such a failure gets no reply,
// so that an Idempotent call can be retried on the next instance.
func (m *Messenger) wasAbortedByClose(s wirefmt.Status) bool {
	return (s == wirefmt.StatusHandlerError || s == wirefmt.StatusForgotten) && m.ctx.Err() != nil
}

const goexitText = "it exited its goroutine"

// perform admits and handles a call that is not a duplicate. in is nil for a call from this node.
func (m *Messenger) perform(e *execution, env *wirefmt.Envelope, in *sp.Inbound) (a once.Answer) {
	a = once.Answer{Status: wirefmt.StatusHandlerPanic, Text: goexitText} // recorded if the handler calls runtime.Goexit
	defer func() {
		if !e.isPending {
			m.finish(e, env, a)
		}
	}()
	if answer, ok := m.admitCall(e, env, in); !ok {
		return answer
	}
	m.watchSenders()
	m.start(e, env, in)
	if e.isPending {
		return once.Answer{Status: noReply}
	}
	a.Status, a.Text, a.Body = m.handle(e.handlerContext(env), env, in)
	return a
}

// admitCall acquires what the handler of a call needs, and records it in e. If no handler may start now, it returns
// false and the answer.
func (m *Messenger) admitCall(e *execution, env *wirefmt.Envelope, in *sp.Inbound) (_ once.Answer, ok bool) {
	e.gate = m.enterHandler(in)
	if e.gate == nil {
		// Shutdown has started, and only a few reserved topics are still served.
		e.gate = m.lingering.enter(env.Topic)
	}
	if e.gate == nil {
		return m.reject(env, wirefmt.StatusClosing, ""), false
	}
	if m.ctx.Err() != nil {
		return m.reject(env, wirefmt.StatusBusy, "not started before the deadline"), false
	}
	// Ignore keys on reserved topics, because any node can send to those regardless of the policy.
	if env.Extras.Key != "" && !protocol.IsReserved(env.Topic) {
		if a, isFirst := m.claimKey(e, env, in); !isFirst {
			return a, false
		}
	}
	if env.Extras.TTL > 0 {
		env.Extras.TTL -= time.Since(e.sent)
		if env.Extras.TTL <= 0 {
			return m.reject(env, wirefmt.StatusBusy, wiretext.Expired), false
		}
	}
	if isJob(env) {
		return m.groups.admit(e, env, in)
	}
	if env.Extras.Accept {
		if s, text, done := m.accepted.accept(env, in); done {
			return once.Answer{Status: s, Text: text}, false
		}
	}
	return once.Answer{}, true
}

// reject counts a message whose handler was not started, and returns its answer.
func (m *Messenger) reject(env *wirefmt.Envelope, s wirefmt.Status, text string) once.Answer {
	return once.Answer{Status: m.countResult(env, s), Text: text}
}

// finish records the answer of a call for its duplicates, and releases everything that e holds.
func (m *Messenger) finish(e *execution, env *wirefmt.Envelope, a once.Answer) {
	if e.job != nil {
		e.job.finish(env, a)
		if isSheddable(env) {
			e.job.slots.Observe(env.Topic, e.job.begun, e.Until, env.Extras.Job.Ticket != 0)
		}
	}
	if e.keyed != nil {
		m.keys.Finish(e.keyed, a)
	}
	e.Stop()
	m.seen.Finish(&e.run, a, e.lent)
	e.leavePermit()
	if e.gate != nil {
		e.gate.Leave()
	}
}

func (e *execution) leavePermit() {
	if e.releasePermit != nil {
		e.releasePermit()
	}
}
