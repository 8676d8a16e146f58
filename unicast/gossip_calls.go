package unicast

import (
	"context"

	"github.com/parley-mesh/parley/internal/protocol"
	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
	"github.com/parley-mesh/parley/internal/wiring"
)

// These methods give a reliable broadcast through the gossip port the same errors as a call of the Messenger.

// ReplyFor returns the wirefmt.Status and the text with which to report a handler's error.
func (messengerAPI) ReplyFor(ctx context.Context, err error) (status uint8, text string) {
	return uint8(statusOf(ctx, &wirefmt.Envelope{Topic: protocol.TopicBroadcast}, err)), errorText(err)
}

// ErrorFor returns the equivalent *unicast.Error.
func (messengerAPI) ErrorFor(call *wiring.GossipCallError) error {
	failure := notDelivered("", call.Err)
	switch {
	case call.Status != 0:
		env := wirefmt.Envelope{To: call.Node, Topic: protocol.TopicBroadcast}
		_, failure = outcome(&env, &wirefmt.Reply{Status: wirefmt.Status(call.Status), Text: call.Text})
	case call.Outcome == wiring.Unknown:
		failure.Outcome = Unknown
	}
	failure.Op, failure.Node = "send", call.Node
	return failure
}
