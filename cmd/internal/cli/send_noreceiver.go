package cli

import (
	"context"
	"errors"
	"strings"
	"time"

	"github.com/parley-mesh/parley/cmd/internal/agent/admin"
	"github.com/parley-mesh/parley/cmd/internal/cli/command"
	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/messaging/pattern"
	"github.com/parley-mesh/parley/internal/protocol"
	"github.com/parley-mesh/parley/internal/text/display"
	"github.com/parley-mesh/parley/internal/wiring"
)

// This file handles messages that find no receiver. Most of it is advice for users who confuse a subscriber with a
// listener, or a subscription group with a @GROUP.

const nearbyTime = time.Second

// nearby searches for receivers that the user may have meant. The result is empty after a timeout.
func nearby(ctx context.Context, m admin.Cluster, miss api.Miss) api.Nearby {
	ctx, cancel := context.WithTimeout(ctx, nearbyTime)
	defer cancel()
	near, _ := m.Nearby(ctx, miss)
	return near
}

// withReceiver is like withCluster, for a command that sends d to listeners. If d finds no listener, the error suggests
// other receivers.
func (o *clusterOptions) withReceiver(ctx context.Context, c *command.Invocation, d api.Delivery, do func(context.Context, admin.Cluster) error) error {
	return o.withCluster(ctx, c, func(ctx context.Context, m admin.Cluster) error {
		return explainMiss(ctx, m, api.Miss{Kind: d.Kind, Node: d.Node, Topic: d.Topic}, do(ctx, m))
	})
}

func isMiss(code api.Code) bool { return code == api.CodeNoListener || code == api.CodeEmptyGroup }

// waitsForMiss reports whether a stored message is waiting because node has no listener or group member for it.
func waitsForMiss(node string, s api.Stored) bool {
	return s.Warning != "" || protocol.IsGroup(node) && s.Receiver == api.ReceiverUnknown
}

// explainMiss adds more specific advice, if there is any, to an error about a missing listener or group member. It
// returns other errors unchanged.
func explainMiss(ctx context.Context, m admin.Cluster, miss api.Miss, err error) error {
	f, ok := errors.AsType[*api.Fault](err)
	if !ok || f.Reason == "" || !isMiss(f.Code) {
		return err
	}
	advice := missAdvice(nearby(ctx, m, miss), miss)
	if advice == "" {
		return err
	}
	return f.WithAdvice(api.Advise("%s", advice))
}

// adviseAbout returns advice about the receivers that d may have been meant for, or "". accepted is set if the send
// itself succeeded.
func adviseAbout(ctx context.Context, m admin.Cluster, d api.Delivery, accepted bool) string {
	miss := api.Miss{Kind: d.Kind, Node: d.Node, Topic: d.Topic, Accepted: accepted}
	if d.Kind == api.KindOutbox { // stored messages go to the same listeners as sends
		miss.Kind = api.KindSend
	}
	return missAdvice(nearby(ctx, m, miss), miss)
}

func missAdvice(near api.Nearby, miss api.Miss) string {
	var advice []string
	if near.Listener != "" {
		advice = append(advice, api.ListenerAdvice(near.Listener, miss.Topic))
	}
	if len(near.Topics) > 0 {
		advice = append(advice, groupTopicsAdvice(miss.Node, near.Topics))
	}
	switch {
	case near.Subscriber.Node == "":
	case near.InPlaceOfGroup:
		advice = append(advice, subscriptionGroupAdvice(near.Subscriber, miss.Topic))
	default:
		advice = append(advice, subscriberAdvice(near.Subscriber, miss))
	}
	return strings.Join(advice, "; ")
}

func groupTopicsAdvice(group string, topics []string) string {
	const most = 5
	var words []string
	for _, topic := range topics[:min(len(topics), most)] {
		words = append(words, display.Word(topic))
	}
	list := strings.Join(words, ", ")
	if len(topics) > most {
		list += " and more"
	}
	if len(topics) == 1 && !strings.Contains(list, "*") {
		return sprintf("the members of %s listen to the topic %s: use --topic %s", display.Word(group), list, display.Argument(topics[0], "TOPIC"))
	}
	return sprintf("the members of %s listen to %s: choose a --topic that matches", display.Word(group), list)
}

func subscriberAdvice(s api.Subscription, miss api.Miss) string {
	return sprintf(`%s subscribes to %s, but subscribers receive only published messages: use "parley publish %s", or run "parley listen --topic %[3]s" to receive a %s`,
		display.Word(s.Node), display.Word(s.Pattern), display.Argument(miss.Topic, "TOPIC"), miss.Kind)
}

func subscriptionGroupAdvice(s api.Subscription, topic string) string {
	switch {
	case !strings.Contains(s.Pattern, "*"):
		topic = s.Pattern
	case topic == "" || topic == api.DefaultTopic || !pattern.Match(s.Pattern, topic):
		topic = "TOPIC"
	}
	return sprintf(`%s is a subscription group, which receives only messages published on %s: use "parley publish %s", or create a @GROUP with "parley listen --group %s"`,
		display.Word(s.Group), display.Word(s.Pattern), display.Argument(topic, "TOPIC"), display.Argument(s.Group, "NAME"))
}

// The rest of this file implements --wait for publish and broadcast. For a message to a single receiver, the agent
// does the waiting.

const receiverPoll = 100 * time.Millisecond

// waitToRetry sleeps until the next attempt. It returns false if ctx leaves no time for one.
func waitToRetry(ctx context.Context) bool {
	if remaining(ctx) <= 2*receiverPoll {
		return false
	}
	await.Sleep(ctx, receiverPoll) // after an interrupt, the next call reports the error
	return true
}

// awaitingSubscriber wraps m.Deliver so that a publish with Wait is repeated until there is a subscriber.
func awaitingSubscriber(m api.Sender) func(context.Context, api.Delivery) (api.Result, error) {
	return func(ctx context.Context, d api.Delivery) (api.Result, error) {
		for {
			r, err := m.Deliver(ctx, d)
			reachedNobody := wiring.IsNotJoined(err) || err == nil && r.Published.Nodes+r.Published.Groups == 0
			if d.Kind != api.KindPublish || !d.Wait || !reachedNobody || !waitToRetry(ctx) {
				return r, err
			}
		}
	}
}

func foundNoReceiver(err error) bool {
	f, ok := errors.AsType[*api.Fault](err)
	return ok && f.Outcome == api.NotDelivered && (f.Code == api.CodeNoListener || f.Code == api.CodeEmptyGroup)
}
