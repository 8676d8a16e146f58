package unicast

import (
	"context"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/protocol"
	"github.com/parley-mesh/parley/internal/wiring"
)

var _ wiring.CallTranslator = messengerAPI{}

func (messengerAPI) ReplyFor(ctx context.Context, err error) (status uint8, text string) {
	return uint8(statusOf(ctx, &codec.Envelope{Topic: protocol.TopicBroadcast}, err)), errorText(err)
}

func (messengerAPI) ErrorFor(call *wiring.GossipCallError) error {
	failure := notDelivered("", call.Err)
	switch {
	case call.Status != 0:
		env := codec.Envelope{To: call.Node, Topic: protocol.TopicBroadcast}
		_, failure = outcome(&env, &codec.Reply{Status: codec.Status(call.Status), Text: call.Text})
	case call.Outcome == wiring.Unknown:
		failure.Outcome = Unknown
	}
	failure.Op, failure.Node = "send", call.Node
	return failure
}
