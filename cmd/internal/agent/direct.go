package agent

import (
	"context"
	"errors"
	"time"

	"github.com/parley-mesh/parley/cmd/internal/api"
	"github.com/parley-mesh/parley/cmd/internal/session"
	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/flush"
	"github.com/parley-mesh/parley/internal/stopping"
	"github.com/parley-mesh/parley/pubsub"
	"github.com/parley-mesh/parley/unicast"
)

// served is an Agent as its servers see it.
type served struct {
	*Agent
	memory *session.Memory
}

var _ session.Direct = served{}

// StartCall implements session.Direct.
func (a *Agent) StartCall(ctx context.Context, c *unicast.Call, d *api.Delivery, timeout time.Duration, then unicast.Completion, b *flush.Batch) bool {
	kind := codec.KindSend
	if d.Kind == api.KindRequest {
		kind = codec.KindRequest
	}
	return a.hasJoined() && a.Mail.Start(ctx, c, kind, d.Node, d.Topic, d.Body, timeout, then, b)
}

// ExplainCall implements session.Direct.
func (a *Agent) ExplainCall(kind string, to api.Target, err error) error {
	return fault(context.Background(), senderOf(a.Cluster), kind, to, err)
}

// PublishPlain implements session.Direct. It leaves to Deliver a message that was not published at all.
func (a *Agent) PublishPlain(ctx context.Context, topic string, body []byte) (done bool, err error) {
	if !a.hasJoined() {
		return false, nil
	}
	r, err := a.parts.Topics.Publish(ctx, topic, body)
	if err == nil || !errors.Is(err, pubsub.ErrIncomplete) {
		return err == nil, nil
	}
	_, err = a.receiptOf(ctx, api.Target{Topic: topic}, r, err)
	return true, err
}

// AnswerNow implements session.Direct.
func (a *Agent) AnswerNow(session string, seq uint64, ans api.Answer, b *flush.Batch) {
	a.hub.AnswerNow(session, seq, ans, b)
}

// ProlongHandler implements session.Direct.
func (a *Agent) ProlongHandler() (end func()) { return stopping.Prolong(a.Mail) }

// SetFrozen implements session.Direct.
func (a *Agent) SetFrozen(session string, frozen bool) { a.hub.SetFrozen(session, frozen) }

// SessionMemory implements session.Direct.
func (s served) SessionMemory() *session.Memory { return s.memory }
