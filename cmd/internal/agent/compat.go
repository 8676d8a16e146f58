package agent

import (
	"context"

	"github.com/parley-mesh/parley/internal/control/api"
)

// queryWholeNode asks an older agent, which cannot answer for a single group, whether it would accept a send on the
// topic at all. Only a rejection also applies to the group.
func (n *Node) queryWholeNode(ctx context.Context, node, topic string) (reply []byte, isRejected bool) {
	reply, err := n.Mail.RequestReserved(ctx, node, queryTopic, queryBody(api.KindSend, topic, ""))
	return reply, err == nil && string(reply) != "yes"
}
