package agent

import (
	"context"
	"errors"
	"fmt"

	"github.com/parley-mesh/parley/broadcast"
	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/protocol"
	"github.com/parley-mesh/parley/unicast"
)

// Audience lists the nodes that a query is for.
func (n *Node) Audience(ctx context.Context, to api.SendOptions) (api.Audience, error) {
	to = api.SendOptions{Node: to.Node, Topic: to.Topic, Wait: to.Wait}
	err := codec.ValidTopic(to.Topic)
	if protocol.IsReserved(to.Topic) {
		err = fmt.Errorf("topic %q: %w", to.Topic, unicast.ErrReservedTopic)
	}
	if err != nil { // it would fail at every node in the same way
		return api.Audience{}, fault(ctx, senderOf(n.Cluster), api.KindRequest, to, err)
	}
	live, unreached, err := friend.Of(n.Cast).Audience(ctx, to.Node)
	if err != nil && to.Wait && to.Node != "" {
		if err := n.await(ctx, api.KindRequest, to, unicast.ServiceRep); err != nil {
			return api.Audience{}, err
		}
		live, unreached, err = friend.Of(n.Cast).Audience(ctx, to.Node)
	}
	if errors.Is(err, broadcast.ErrAlone) {
		reason := "request to all nodes failed (" + api.NotDelivered + "): no member is known"
		return api.Audience{}, api.Explain(api.CodeEmptyGroup, api.NotDelivered, reason, api.Advise("see %s", api.Command("members")), err)
	}
	if err != nil {
		return api.Audience{}, fault(ctx, senderOf(n.Cluster), api.KindRequest, to, err)
	}
	a := api.Audience{Nodes: live, Unreached: n.failures(ctx, to.Topic, unreached)}
	if to.Wait {
		a = a.IncludingDown()
	}
	return a, nil
}

// Audience waits for the group as Deliver does.
func (c *Temporary) Audience(ctx context.Context, to api.SendOptions) (api.Audience, error) {
	if to.Node != "" {
		c.awaitNewTarget(ctx, to)
	}
	return c.Node.Audience(ctx, to)
}
