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

// This file ensures that an incoming call reaches its handler at most once, and cancels the handler when its caller
// is gone.

// An execution is a Send or Request that is being handled on the slow path. It serves as the handler's context; see
// Handler.
type execution struct {
	callContext
	run  once.Run
	lent bool        // the handler borrowed the body, so its reply may alias the connection's buffer
	job  *runningJob // nil unless the message was sent to a group
}

// handleOnce handles a Send or Request. A duplicate gets the result of the original message.
func (m *Messenger) handleOnce(ctx context.Context, env *codec.Envelope, in *sp.Inbound) (codec.Status, string, []byte) {
	e := m.newExecution()
	progress, waiters, a := m.seen.Begin(&e.run, env)
	switch progress {
	case once.IsNew:
		a.Status, a.Text, a.Body = m.perform(e, env, in)
	case once.IsForgotten:
		// The original may have been handled, or the caller has canceled it, so the handler must not run.
		m.counters.of(env).forgotten.Add(1)
		return codec.StatusForgotten, "", nil
	case once.IsRunning:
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

// wasAbortedByClose reports whether a handler failed because the Messenger was closed. Such a failure gets no reply,
// so that an Idempotent call can be retried on the next instance.
func (m *Messenger) wasAbortedByClose(s codec.Status) bool {
	return (s == codec.StatusHandlerError || s == codec.StatusForgotten) && m.ctx.Err() != nil
}

// awaitAnswer waits for the result of the original message, of which env is a duplicate. It gives up when env times
// out, or its connection or the Messenger closes.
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

func (m *Messenger) perform(e *execution, env *codec.Envelope, in *sp.Inbound) (s codec.Status, text string, body []byte) {
	s, text = codec.StatusHandlerPanic, goexitText // recorded if the handler calls runtime.Goexit
	if in != nil {                                 // messages from this node are never duplicated
		defer func() { m.seen.Finish(&e.run, once.Answer{Status: s, Text: text, Body: body}, e.lent) }()
	}
	g := m.enterHandler(in)
	if g == nil {
		// Shutdown has started, and only a few reserved topics are still served.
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
	// Ignore keys on reserved topics, because any node can send to those regardless of the policy.
	if env.Extras.Key != "" && !protocol.IsReserved(env.Topic) {
		return m.handleKeyed(e, env, in)
	}
	return m.handleOrAccept(e, env, in)
}

// handleKeyed handles a message with an idempotency key. The first message with the key runs the handler, and
// duplicates get its result. A different message with the same key is rejected.
func (m *Messenger) handleKeyed(e *execution, env *codec.Envelope, in *sp.Inbound) (s codec.Status, text string, body []byte) {
	content := once.ContentOf(env)
	record, isFirst := m.keys.Begin(env.From, env.Extras.Key, content)
	if record == nil {
		return m.countResult(env, codec.StatusBusy), m.tooManyKeys("received").Error(), nil
	}
	if isFirst {
		s, text = codec.StatusHandlerPanic, goexitText
		defer func() { m.keys.Finish(record, once.Answer{Status: s, Text: text, Body: body}) }()
		return m.handleOrAccept(e, env, in)
	}
	first, running := m.keys.Read(record)
	if first.Content != content {
		m.counters.of(env).keyReused.Add(1)
		return codec.StatusMalformed, keyReusedText(first, running != nil, content), nil
	}
	m.counters.of(env).duplicates.Add(1)
	if running != nil {
		select {
		case <-running:
			first, _ = m.keys.Read(record)
		case <-e.Done():
			return noReply, "", nil // do not reply, because the original's outcome is still open
		}
	}
	if first.IsEvicted {
		return codec.StatusForgotten, "this repeats a message " + describeOutcome(first) + ", and the reply was too large to keep", nil
	}
	return first.Answer.Status, first.Answer.Text, first.Answer.Body
}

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

// cancelOrphans cancels the handlers whose sender has failed or restarted, and runs until the Messenger is closed. It
// checks once a second while handlers are running. The first check is immediate, so that the sender's instance is seen
// in the Directory before a restart can replace it.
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
			m.watchSenders()
		}
		await.Sleep(m.ctx, time.Second)
	}
}

func (m *Messenger) listedInstance(node string) (instance uint64, failed bool) {
	ep, err := m.dir.Lookup(node, ServiceRep)
	if about := wiring.NodeInstance(nil); errors.As(err, &about) {
		ep.Instance = about.NodeInstance()
	}
	return ep.Instance, peer.NodeFailed(err)
}

var errKeyRunning = errors.New("another message with the same key is still being handled")

// keyReusedPrefix starts the text of a reply that rejects a reused key, and is part of the wire format. The reply has
// StatusMalformed, which the sender reports as NotDelivered.
const keyReusedPrefix = wiretext.KeyReused + ": "

func isKeyReused(reply *codec.Reply) bool {
	return reply.Status == codec.StatusMalformed && strings.HasPrefix(reply.Text, keyReusedPrefix)
}

func keyReusedText(first once.Original, isRunning bool, second once.Content) string {
	c := first.Content
	what := fmt.Sprintf("a %v on topic %q", c.Kind, c.Topic)
	if c.Kind == second.Kind && c.Accepted == second.Accepted && c.Topic == second.Topic {
		what += " with a different body"
	}
	outcome := "which is still being handled"
	if !isRunning {
		outcome = describeOutcome(first)
	}
	return fmt.Sprintf("%s%s (%d bytes), %s", keyReusedPrefix, what, c.Size, outcome)
}

func describeOutcome(first once.Original) string {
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
