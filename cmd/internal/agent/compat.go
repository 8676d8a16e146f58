package agent

import (
	"context"

	"github.com/parley-mesh/parley/internal/control/api"
)

// queryWholeNode asks a node whether any of its listeners would accept a send on topic. It is the fallback for older
// agents, which cannot answer for a single group. A rejection also holds for the group, but an acceptance may come from
// a listener outside it.
func (n *Node) queryWholeNode(ctx context.Context, node, topic string) (reply []byte, isRejected bool) {
	reply, err := n.Mail.RequestReserved(ctx, node, queryTopic, queryBody(api.KindSend, topic, ""))
	return reply, err == nil && string(reply) != "yes"
}
