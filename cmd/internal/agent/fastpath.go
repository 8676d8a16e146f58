package agent

import (
	"context"
	"errors"
	"time"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/net/flush"
	"github.com/parley-mesh/parley/internal/wiring"
	"github.com/parley-mesh/parley/pubsub"
	"github.com/parley-mesh/parley/unicast"
)

func (a *Agent) StartCall(ctx context.Context, c *wiring.Call, d *api.Delivery, timeout time.Duration, then wiring.Completion, b *flush.Batch) bool {
	if !a.hasJoined() || d.Owner != "" {
		return false
	}
	kind := codec.KindSend
	if d.Kind == api.KindRequest {
		kind = codec.KindRequest
	}
	// d.Wait is ignored here because it matters only after a failure, which Deliver handles.
	options := wiring.CallOptions{TTL: d.TTL, Key: d.Key, Idempotent: d.Idempotent}
	return friend.Of(a.Mail).Start(withHeaders(ctx, d.Headers), c, kind, d.Node, d.Topic, d.Body, timeout, options, then, b)
}

// withHeaders is like codec.WithHeaders, but avoids the allocation if h is empty. ctx must not carry headers.
func withHeaders(ctx context.Context, h codec.Headers) context.Context {
	if h.IsZero() {
		return ctx
	}
	return codec.WithHeaders(ctx, h)
}

// TryPush declines unless queryListener would pass the push from its cache.
func (a *Agent) TryPush(node, topic string, body []byte) bool {
	state := a.routes.get(route{node, api.KindPush, topic})
	if !a.hasJoined() || state.missing != nil || time.Until(state.until) <= 0 {
		return false
	}
	peer, err := a.Cluster.Lookup(node, unicast.ServiceRep)
	return err == nil && peer.Instance == state.instance && friend.Of(a.Mail).TryPush(node, topic, body)
}

func (a *Agent) PushQuiet(ctx context.Context, node, topic string, h codec.Headers, body []byte) (done bool, err error) {
	if a.CheckJoined() != nil {
		return false, nil
	}
	to := api.SendOptions{Node: node, Topic: topic}
	if err := a.push(withHeaders(ctx, h), to, body); err != nil {
		return true, fault(ctx, senderOf(a.Cluster), api.KindPush, to, err)
	}
	return true, nil
}

// TryPublish declines whenever nothing was published, and the caller then falls back to Deliver.
func (a *Agent) TryPublish(ctx context.Context, topic string, h codec.Headers, body []byte) (p api.Published, done bool, err error) {
	if !a.hasJoined() {
		return p, false, nil
	}
	r, err := friend.Of(a.parts.Topics).TryPublish(withHeaders(ctx, h), topic, body)
	if err != nil && !errors.Is(err, pubsub.ErrIncomplete) {
		return p, false, nil
	}
	p, err = a.receiptOf(ctx, api.SendOptions{Topic: topic}, r, err)
	return p, true, err
}

// PublishQuiet returns false if the message was not published at all, and the caller then falls back to Deliver.
func (a *Agent) PublishQuiet(ctx context.Context, topic string, h codec.Headers, body []byte) (done bool, err error) {
	if !a.hasJoined() {
		return false, nil
	}
	r, err := a.parts.Topics.Publish(withHeaders(ctx, h), topic, body)
	if err == nil || !errors.Is(err, pubsub.ErrIncomplete) {
		return err == nil, nil
	}
	_, err = a.receiptOf(ctx, api.SendOptions{Topic: topic}, r, err)
	return true, err
}

func (a *Agent) AnswerNow(listenerID string, seq uint64, ans api.Answer, b *flush.Batch) {
	a.hub.AnswerNow(listenerID, seq, ans, b)
}

func (a *Agent) ProlongHandler() (end func()) { return friend.Of(a.Mail).Prolong() }

func (a *Agent) SetFrozen(listenerID string, frozen bool) { a.hub.SetFrozen(listenerID, frozen) }
