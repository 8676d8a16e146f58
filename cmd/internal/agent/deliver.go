package agent

import (
	"context"
	"time"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/protocol"
	"github.com/parley-mesh/parley/unicast"
)

func (a *Agent) Deliver(ctx context.Context, d api.Delivery) (r api.Result, err error) {
	if d.Kind != api.KindOutbox {
		return a.Node.Deliver(ctx, d)
	}
	r.Stored, err = a.OutboxPut(codec.WithHeaders(ctx, d.Headers), d.SendOptions, d.Body, d.Put)
	if err == nil {
		r.Stored = r.Stored.WithWarning(d.PastWarning())
	}
	return r, err
}

// Deliver sends a message of any kind except KindOutbox.
func (n *Node) Deliver(ctx context.Context, d api.Delivery) (r api.Result, err error) {
	ctx = codec.WithHeaders(ctx, d.Headers)
	if d.Kind == api.KindRequest && d.Topic == protocol.TopicQuery {
		r.Reply, err = n.queryState(ctx, d)
		return r, err
	}
	switch d.Kind {
	case api.KindSend, api.KindRequest, api.KindPush:
		r, err = n.deliverToOne(ctx, d)
	case api.KindBroadcast:
		r.Receipt, err = n.broadcast(ctx, d)
	case api.KindPublish:
		r.Published, err = n.publish(ctx, d)
	default:
		err = api.UnknownKind(d.Kind)
	}
	return r, err
}

func (n *Node) deliverToOne(ctx context.Context, d api.Delivery) (r api.Result, err error) {
	op, service := d.Kind, unicast.ServiceRep
	if d.Kind == api.KindPush {
		service = unicast.ServicePull
	}
	if d.DryRun {
		op = opDryRun
	}
	begun, err := n.awaitReceiver(ctx, op, &d, service)
	if err != nil {
		return r, err
	}
	var trace *tracer // a nil tracer records nothing
	if d.Trace {
		trace = n.startTrace(ctx, d.SendOptions)
	}
	err = n.retryUntilListening(ctx, d.Kind, d.SendOptions, begun, func(to api.SendOptions) (err error) {
		options := append(callOptions(to, &r.Member), trace.options()...)
		switch {
		case d.First != nil:
			r, err = d.First.Await(ctx)
			d.First = nil
		case d.DryRun:
			r.Member, err = n.dryRun(ctx, to, trace)
		case d.Kind == api.KindSend:
			err = n.Mail.Send(ctx, to.Node, to.Topic, d.Body, options...)
		case d.Kind == api.KindRequest:
			r.Reply, err = n.Mail.Request(ctx, to.Node, to.Topic, d.Body, options...)
		default:
			err = n.push(ctx, to, d.Body)
		}
		return err
	})
	if err != nil {
		f := fault(ctx, senderOf(n.Cluster), op, d.SendOptions, err)
		r.Steps = trace.failed(f)
		return r, f
	}
	r.Steps = trace.succeeded(d.DryRun, r.Member)
	return r, nil
}

// awaitReceiver waits for d's receiver, unless the fast path has already tried to send d. It returns the start time of
// the first attempt.
func (n *Node) awaitReceiver(ctx context.Context, op string, d *api.Delivery, service string) (time.Time, error) {
	if d.First != nil {
		return d.First.Started(), nil
	}
	err := n.await(ctx, op, d.SendOptions, service)
	return time.Now(), err
}

func callOptions(to api.SendOptions, member *string) (all []unicast.CallOption) {
	if to.TTL > 0 {
		all = append(all, unicast.TTL(to.TTL))
	}
	if to.Key != "" {
		all = append(all, unicast.Key(to.Key))
	}
	if to.Idempotent {
		all = append(all, unicast.Idempotent)
	}
	if to.Owner != "" {
		all = append(all, unicast.Owner(to.Owner))
	}
	if to.Group() != "" {
		all = append(all, unicast.ReportNode(member))
	}
	return all
}

// push queues a message for the peer, unless the peer reports that the topic has no listener. A listener that exited
// within the last second may go unnoticed.
func (n *Node) push(ctx context.Context, to api.SendOptions, body []byte) error {
	to, err := n.resolveOwner(ctx, to)
	if err != nil {
		return err
	}
	if missing := n.queryListener(ctx, api.KindPush, to); missing != nil {
		return missing
	}
	return n.Mail.Push(ctx, to.Node, to.Topic, body)
}
