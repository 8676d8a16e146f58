package server

import (
	"cmp"
	"context"
	"errors"
	"net/http"
	"time"

	"github.com/parley-mesh/parley/internal/control/api"
)

func (b *base) deliver(ctx context.Context, d api.Delivery) (api.Result, error) {
	if err := d.CheckOptions(d.Kind); err != nil {
		return api.Result{}, err
	}
	if d.Key != "" {
		return b.deliverKeyed(ctx, d)
	}
	return b.deliverWhenJoined(ctx, d)
}

func (b *base) deliverWhenJoined(ctx context.Context, d api.Delivery) (api.Result, error) {
	if d.Kind != api.KindOutbox { // storing needs no member list
		toOne := d.Node != "" && d.Kind != api.KindBroadcast && d.Kind != api.KindPublish
		if err := b.awaitJoin(ctx, toOne); err != nil {
			return api.Result{}, err
		}
	}
	notJoined := b.agent.CheckJoined()
	r, err := b.agent.Deliver(ctx, d)
	if notJoined != nil && deniesReceiver(err) {
		return api.Result{}, notJoined
	}
	return r, err
}

func (c *apiCall) message(kind string) (d api.Delivery, err error) {
	d = c.delivery(kind, c.body)
	if !d.IsGossip() {
		d.Headers, err = withTraceContext(d.Headers, c.r)
	}
	d.Put.UniqueID = true
	return d, err
}

func (c *apiCall) deliverBody(ctx context.Context) (any, error) {
	d, err := c.message(c.route.kind)
	if err != nil {
		return nil, err
	}
	start := time.Now()
	r, err := c.deliverFor(ctx, c.rights, d)
	c.reportMember(r.Member)
	if err != nil {
		return nil, err
	}
	// Only the gateway turns a failed receipt into an error. Clients of the control socket call Check themselves.
	if c.gateway != nil {
		if err := d.Check(r); err != nil {
			return nil, err
		}
		if d.Outcome() != api.OutcomeHandled {
			c.status = http.StatusAccepted
		}
	}
	return responseTo(d, r, time.Since(start)), nil
}

func responseTo(d api.Delivery, r api.Result, took time.Duration) any {
	switch d.Kind {
	case api.KindSend, api.KindPush:
		return api.Sent{
			Node: cmp.Or(r.Member, d.Node), Group: d.Group(), Topic: d.Topic, Bytes: len(d.Body),
			Outcome: d.Outcome(), Millis: float64(took.Microseconds()) / 1000,
		}
	case api.KindRequest:
		return r.Reply
	case api.KindOutbox:
		return r.Stored
	case api.KindBroadcast:
		return r.Receipt
	case api.KindPublish:
		return r.Published
	}
	return struct{}{}
}

func (c *apiCall) trace(ctx context.Context) (any, error)  { return c.traceSend(ctx, false) }
func (c *apiCall) dryRun(ctx context.Context) (any, error) { return c.traceSend(ctx, true) }

// traceSend responds with the steps of a send. If the send fails, the fault is included in a successful response.
func (c *apiCall) traceSend(ctx context.Context, dryRun bool) (any, error) {
	d, err := c.message(api.KindSend)
	if err != nil {
		return nil, err
	}
	d.Trace, d.DryRun = true, dryRun
	r, err := c.deliverFor(ctx, c.rights, d)
	c.reportMember(r.Member)
	if f, ok := errors.AsType[*api.Fault](err); ok {
		return api.Trace{Steps: r.Steps, Fault: c.fault(f, false, api.CommandLine)}, nil
	}
	return api.Trace{Steps: r.Steps}, err
}

func (c *apiCall) ping(ctx context.Context) (any, error) {
	pong, err := c.agent.Ping(ctx, c.to)
	c.reportMember(pong.Member)
	return pong, err
}

func (c *apiCall) reportMember(member string) {
	if member != "" {
		c.w.Header().Set(api.HeaderNode, member)
	}
}
