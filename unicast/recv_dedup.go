package unicast

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"time"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/protocol"
	"github.com/parley-mesh/parley/internal/protocol/wiretext"
	"github.com/parley-mesh/parley/internal/wiring"
	"github.com/parley-mesh/parley/sp"
	"github.com/parley-mesh/parley/unicast/internal/once"
	"github.com/parley-mesh/parley/unicast/internal/peer"
)

// This file lets an incoming call reach its handler at most once, and cancels the handler when its caller is gone.

// execution is a Send or Request at the handler, and the handler's context; see Handler.
type execution struct {
	callContext
	run  once.Run
	lent bool        // the handler borrowed the body, and may have replied with it
	job  *runningJob // nil: the sender named this node
}

// handleOnce handles a Send or Request. A copy of an earlier message gets that message's answer.
func (m *Messenger) handleOnce(ctx context.Context, env *codec.Envelope, in *sp.Inbound) (codec.Status, string, []byte) {
	e := m.newExecution()
	progress, waiters, a := m.seen.Begin(&e.run, env)
	switch progress {
	case once.IsNew:
		a.Status, a.Text, a.Body = m.perform(e, env, in)
	case once.IsForgotten:
		// An earlier copy may have been handled, or the caller has cancelled. The handler must not run.
		m.counters.of(env).forgotten.Add(1)
		return codec.StatusForgotten, "", nil
	case once.IsRunning:
		// The sender has retried, as after a broken connection, while the first copy is at the handler.
		a = m.awaitAnswer(ctx, env, waiters)
		fallthrough
	case once.IsAnswered:
		m.counters.of(env).duplicates.Add(1)
	}
	if m.wasAbortedByClose(a.Status) {
		return noReply, "", nil
	}
	return a.Status, a.Text, a.Body
}

// wasAbortedByClose reports whether Close made a handler fail. That gets no reply, so that an Idempotent
// call can go to the next instance.
func (m *Messenger) wasAbortedByClose(s codec.Status) bool {
	return (s == codec.StatusHandlerError || s == codec.StatusForgotten) && m.ctx.Err() != nil
}

// awaitAnswer waits for the answer to an earlier copy of env, within its time and its connection.
func (m *Messenger) awaitAnswer(ctx context.Context, env *codec.Envelope, h *once.Waiters) once.Answer {
	timer := time.NewTimer(m.cfg.handlingTime(env.Timeout))
	defer timer.Stop()
	select {
	case <-h.Done:
		return h.Answer
	case <-timer.C:
	case <-ctx.Done():
	case <-m.ctx.Done():
	}
	return once.Answer{Status: noReply}
}

// perform handles the message of e, unless the Messenger is closing, and records the answer.
func (m *Messenger) perform(e *execution, env *codec.Envelope, in *sp.Inbound) (s codec.Status, text string, body []byte) {
	s, text = codec.StatusHandlerPanic, goexitText // stays if the handler never returns
	if in != nil {                                 // a message of this node itself has no copies
		defer func() { m.seen.Finish(&e.run, once.Answer{Status: s, Text: text, Body: body}, e.lent) }()
	}
	g := m.enterHandler(in)
	if g == nil {
		// Shutdown has begun, and serves only a few reserved topics.
		g = m.lingering.enter(env.Topic)
	}
	if g == nil {
		return m.countResult(env, codec.StatusClosing), "", nil
	}
	defer g.Leave()
	if m.ctx.Err() != nil {
		return m.countResult(env, codec.StatusBusy), "not started before the deadline", nil
	}
	m.watchSenders()
	e.Until = time.Now().Add(m.cfg.handlingTime(env.Timeout))
	e.neverShed = !isSheddable(env)
	if in != nil {
		e.roundTrip = inboundConnOf(in).roundTrip()
	}
	defer e.Stop()
	if env.Extras.Key != "" && !protocol.IsReserved(env.Topic) { // no policy limits reserved topics, so they get no keys
		return m.handleKeyed(e, env, in)
	}
	return m.handleOrAccept(e, env, in)
}

// handleKeyed handles the first message with a key, gives its answer to repeats, and rejects
// other messages with that key.
func (m *Messenger) handleKeyed(e *execution, env *codec.Envelope, in *sp.Inbound) (s codec.Status, text string, body []byte) {
	content := once.ContentOf(env)
	first, isFirst := m.keys.Begin(env.From, env.Extras.Key, content)
	if isFirst {
		s, text = codec.StatusHandlerPanic, goexitText
		defer func() {
			a := once.Answer{Status: s, Text: text, Body: body}
			if e.lent {
				// The reply may alias the connection's buffer.
				a.Body = copied(body)
			}
			m.keys.Finish(first, a)
		}()
		return m.handleOrAccept(e, env, in)
	}
	if first.Content != content {
		// The key was reused for another message, which must not get the first one's answer.
		m.counters.of(env).keyReused.Add(1)
		return codec.StatusMalformed, keyReusedText(first, content), nil
	}
	m.counters.of(env).duplicates.Add(1)
	// This is a repeat, and the first message may still be at its handler.
	select {
	case <-first.Done:
		return first.Answer.Status, first.Answer.Text, first.Answer.Body
	case <-e.Done():
		return noReply, "", nil // the first may still succeed, and no status says so
	}
}

// goexitText is said of a handler that called runtime.Goexit.
const goexitText = "it exited its goroutine"

func (m *Messenger) handleOrAccept(e *execution, env *codec.Envelope, in *sp.Inbound) (codec.Status, string, []byte) {
	if isJob(env) {
		return m.groups.handle(e, env, in)
	}
	if env.Extras.Accept {
		if s, text, done := m.accepted.accept(env, in); done {
			return s, text, nil
		}
	}
	return m.handle(e, env, in)
}

func (m *Messenger) newExecution() *execution {
	e := new(execution)
	e.Parent, e.run.Context = m.ctx, &e.Lazy
	return e
}

// onCancel ends the handlers of abandoned calls.
func (m *Messenger) onCancel(env *codec.Envelope) {
	for b := env.Body; len(b) >= 8; b = b[8:] {
		m.seen.Cancel(env.From, codec.NewID(env.ID.Instance(), binary.BigEndian.Uint64(b)))
		m.counters.canceled.Add(1)
	}
}

// watchSenders wakes cancelOrphans, because a handler is about to run.
func (m *Messenger) watchSenders() {
	select {
	case m.watch <- struct{}{}:
	default:
	}
}

// cancelOrphans ends the handlers whose sender has failed or restarted, until the Messenger is closed.
// It checks once a second while handlers run. The first check is at once, and confirms the sender before it can restart.
func (m *Messenger) cancelOrphans() {
	for {
		select {
		case <-m.watch:
		case <-m.ctx.Done():
			return
		}
		gone, busy := m.seen.StopOrphans(m.listedInstance)
		for _, from := range gone {
			m.quiet.Info("canceling handlers whose sender is gone", slog.String("peer", from))
		}
		if busy {
			// Handlers still run, so another check follows even if no new one begins.
			m.watchSenders()
		}
		await.Sleep(m.ctx, time.Second)
	}
}

// listedInstance returns the instance of node that the Directory knows, or 0.
func (m *Messenger) listedInstance(node string) (instance uint64, failed bool) {
	ep, err := m.dir.Lookup(node, ServiceRep)
	if about := wiring.NodeInstance(nil); errors.As(err, &about) {
		ep.Instance = about.NodeInstance()
	}
	return ep.Instance, peer.NodeFailed(err)
}

var errKeyRunning = errors.New("another message with the same key is still being handled")

// keyReusedPrefix begins the text that rejects a reused key. Its status is "malformed", which every
// release reports as not delivered. The prefix is part of the wire format.
const keyReusedPrefix = wiretext.KeyReused + ": "

func isKeyReused(reply *codec.Reply) bool {
	return reply.Status == codec.StatusMalformed && strings.HasPrefix(reply.Text, keyReusedPrefix)
}

// keyReusedText tells the sender of second how the first message differs, and what became of it.
func keyReusedText(first *once.Keyed, second once.Content) string {
	c := first.Content
	what := fmt.Sprintf("a %v on topic %q", c.Kind, c.Topic)
	if c.Kind == second.Kind && c.Accepted == second.Accepted && c.Topic == second.Topic {
		what += " with a different body"
	}
	return fmt.Sprintf("%s%s (%d bytes), %s", keyReusedPrefix, what, c.Size, describeOutcome(first))
}

func describeOutcome(first *once.Keyed) string {
	select {
	case <-first.Done:
	default:
		return "which is still being handled"
	}
	switch first.Answer.Status {
	case codec.StatusOK:
		if first.Content.Accepted {
			return "which was accepted"
		}
		return "which was handled"
	case codec.StatusHandlerError, codec.StatusHandlerPanic, codec.StatusReplyTooLarge:
		return "whose handler failed"
	case codec.StatusTimeout, codec.StatusForgotten:
		return "which may have been handled"
	}
	return "which has just been rejected"
}
