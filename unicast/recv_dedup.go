package unicast

import (
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"time"

	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
	"github.com/parley-mesh/parley/internal/protocol/wiretext"
	"github.com/parley-mesh/parley/sp"
	"github.com/parley-mesh/parley/unicast/internal/once"
	"github.com/parley-mesh/parley/unicast/internal/peer"
)

// This file answers the duplicates of incoming calls, and cancels a handler when its caller is gone.

// awaitAnswer waits for the result of the original message, of which env is a duplicate. It gives up when env times
// out, or its connection or the Messenger closes.
func (m *Messenger) awaitAnswer(ctx context.Context, env *wirefmt.Envelope, h *once.Waiters) once.Answer {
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

// claimKey records the idempotency key of env in e, and returns true if it is the first message with that key.
// Otherwise, it returns the answer: a duplicate gets the result of the first message, and a different message with the
// same key is rejected.
func (m *Messenger) claimKey(e *execution, env *wirefmt.Envelope, in *sp.Inbound) (_ once.Answer, isFirst bool) {
	content := once.ContentOf(env)
	record, isFirst := m.keys.Begin(env.From, env.Extras.Key, content)
	if record == nil {
		return m.reject(env, wirefmt.StatusBusy, m.tooManyKeys("received").Error()), false
	}
	if isFirst {
		e.keyed = record
		return once.Answer{}, true
	}
	first, running := m.keys.Read(record)
	if first.Content != content {
		m.counters.of(env).keyReused.Add(1)
		return once.Answer{Status: wirefmt.StatusMalformed, Text: keyReusedText(first, running != nil, content)}, false
	}
	m.counters.of(env).duplicates.Add(1)
	if running != nil {
		detach(in)
		select {
		case <-running:
			first, _ = m.keys.Read(record)
		case <-e.Done():
			return once.Answer{Status: noReply}, false // do not reply, because the original's outcome is still open
		}
	}
	if first.IsEvicted {
		text := "this repeats a message " + describeOutcome(first) + ", and the reply was too large to keep"
		return once.Answer{Status: wirefmt.StatusForgotten, Text: text}, false
	}
	return first.Answer, false
}

func (m *Messenger) onCancel(env *wirefmt.Envelope) {
	for b := env.Body; len(b) >= 8; b = b[8:] {
		m.seen.Cancel(env.From, wirefmt.NewID(env.ID.Instance(), binary.BigEndian.Uint64(b)))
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
// in the member list before a restart can replace it.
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
	return cmp.Or(instanceOf(err), ep.Instance), peer.NodeFailed(err)
}

var errKeyRunning = errors.New("another message with the same key is still being handled")

// keyReusedPrefix starts the text of a reply that rejects a reused key, and is part of the wire format. The reply has
// StatusMalformed, which the sender reports as NotDelivered.
const keyReusedPrefix = wiretext.KeyReused + ": "

func isKeyReused(reply *wirefmt.Reply) bool {
	return reply.Status == wirefmt.StatusMalformed && strings.HasPrefix(reply.Text, keyReusedPrefix)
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
	case wirefmt.StatusOK:
		if first.Content.Accepted {
			return "which was accepted"
		}
		return "which was handled"
	case wirefmt.StatusHandlerError, wirefmt.StatusHandlerPanic, wirefmt.StatusReplyTooLarge:
		return "whose handler failed"
	case wirefmt.StatusTimeout, wirefmt.StatusForgotten:
		return "which may have been handled"
	}
	return "which has just been rejected"
}
