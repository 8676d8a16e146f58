package agent

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/parley-mesh/parley/cmd/internal/agent/hub"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/pubsub"
)

func (n *Node) publish(ctx context.Context, d api.Delivery) (api.Published, error) {
	var options pubsub.PublishOption
	if d.Acked {
		options |= pubsub.Acked
	}
	if d.Keep {
		options |= pubsub.Keep
	}
	if d.Require {
		options |= pubsub.RequireSubscribers
	}
	r, err := n.parts.Topics.Publish(ctx, d.Topic, d.Body, options)
	return n.receiptOf(ctx, d.SendOptions, r, err)
}

func (n *Node) receiptOf(ctx context.Context, to api.SendOptions, r pubsub.Receipt, err error) (api.Published, error) {
	topic := to.Topic
	if errors.Is(err, pubsub.ErrNoSubscribers) {
		err = nil // api.Delivery.Check derives this error from the result
	}
	if err != nil && !errors.Is(err, pubsub.ErrIncomplete) {
		return api.Published{}, n.topicFault(ctx, "publish", api.NotDelivered, err)
	}
	p := api.Published{
		Topic: topic, Nodes: r.Nodes, Groups: r.Groups, Complete: r.Complete() && err == nil, Handled: r.Handled,
		Lacking: r.Lacking, Down: r.Down, Denied: r.Denied,
	}
	if len(r.Failed) > 0 {
		p.Failed = make(map[string]api.Failure)
	}
	for name, err := range r.Failed {
		f := explain(ctx, senderOf(n.Cluster), "publish", api.SendOptions{Node: name, Topic: topic}, err)
		if errors.Is(err, pubsub.ErrLagged) {
			f = api.NewFault(api.CodeBusy, "", reason(err), err)
		} else if errors.Is(err, pubsub.ErrUnseen) {
			f = api.NewFault(api.CodeNoListener, "", reason(err), err)
		}
		failure := failureOf(f, outcomeOf(err))
		if f.Denied { // only the full message includes the missing policy rule
			failure.Error = f.Message
		}
		p.Failed[name] = failure
	}
	if err != nil && !to.Acked {
		return p, droppedWhileStopping(p, err)
	}
	if r.Nodes+r.Groups == 0 {
		// Suggest nothing if the topic itself has a subscriber: the name is right, and that subscriber was denied or is
		// new.
		if near := hub.NearTopics(topic, n.parts.Topics.Patterns()); len(near) > 0 && !slices.Contains(near, topic) {
			p.Similar = near[0]
		}
	}
	return p, nil
}

func droppedWhileStopping(p api.Published, err error) *api.Fault {
	reachedNone := len(p.Failed) == p.Nodes+p.Groups
	for _, failure := range p.Failed {
		reachedNone = reachedNone && failure.Outcome == api.NotDelivered
	}
	if reachedNone {
		return api.Stopping(api.NotDelivered, err)
	}
	missed := strings.Join(slices.Sorted(maps.Keys(p.Failed)), ", ")
	f := api.NewFault(api.CodePartial, api.Unknown, fmt.Sprintf(
		"publish to %q may not have reached %s (%s): the agent is shutting down; publish it again if a duplicate is harmless",
		p.Topic, missed, api.Unknown), err)
	f.Published = &p
	return f
}

func (n *Node) topicFault(ctx context.Context, op, outcome string, err error) *api.Fault {
	code := api.CodeUsage
	switch {
	case errors.Is(err, pubsub.ErrInvalid):
	case errors.Is(err, pubsub.ErrQuota):
		code = api.CodeBusy
	case errors.Is(err, pubsub.ErrClosed):
		return api.Stopping(outcome, err)
	case op == api.KindPublish && errors.Is(err, context.DeadlineExceeded):
		const why = "it timed out while it waited for slow subscribers or their nodes"
		return api.Failed(api.CodeTimeout, outcome, op, why, api.Advise("retry with a longer %s, or check them with %s", api.OptionTimeout, api.Command("doctor")), err)
	default:
		return fault(ctx, senderOf(n.Cluster), op, api.SendOptions{}, err)
	}
	return api.NewFault(code, outcome, fmt.Sprintf("cannot %s: %v", op, errors.Unwrap(err)), err)
}
