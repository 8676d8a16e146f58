package agent

import (
	"context"
	"errors"
	"maps"
	"slices"

	"github.com/parley-mesh/parley/broadcast"
	"github.com/parley-mesh/parley/cmd/internal/api"
	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/unicast"
)

// Broadcast sends to all nodes.
func (n *Node) Broadcast(ctx context.Context, topic string, reliable bool, body []byte) (api.Receipt, error) {
	to := api.Target{Topic: topic}
	if !reliable {
		if err := n.Cast.BestEffort(topic, body); err != nil {
			return api.Receipt{}, fault(ctx, n.Cluster.Name(), "broadcast", to, err)
		}
		return api.Receipt{Members: len(n.Cluster.Recipients(unicast.ServiceRep))}, nil
	}
	receipt, err := n.Cast.Reliable(ctx, topic, body)
	return n.receipt(ctx, to, receipt, err)
}

// BroadcastTo sends to all members of a group.
func (n *Node) BroadcastTo(ctx context.Context, group, topic string, body []byte) (api.Receipt, error) {
	receipt, err := n.Cast.To(ctx, group, topic, body)
	return n.receipt(ctx, api.Target{Node: group, Topic: topic}, receipt, err)
}

// BroadcastTo waits briefly for a group that the seed has not told of yet.
func (c *Client) BroadcastTo(ctx context.Context, group, topic string, body []byte) (api.Receipt, error) {
	c.awaitTarget(ctx, api.Target{Node: group})
	return c.Node.BroadcastTo(ctx, group, topic, body)
}

// Recipients lists the members of a group that a file is to be copied to.
func (n *Node) Recipients(ctx context.Context, to api.Target) (api.Recipients, error) {
	if err := n.await(ctx, "cp", to, unicast.ServiceRep); err != nil {
		return api.Recipients{}, err
	}
	return await.Fetched(ctx, n.Cluster, to.Node, func() (api.Recipients, error) {
		live, unreached, err := n.Cast.Members(to.Node)
		if err != nil {
			return api.Recipients{}, fault(ctx, n.Cluster.Name(), "cp", to, err)
		}
		return api.Recipients{Alive: slices.Sorted(maps.Keys(live)), Unreached: n.failures(ctx, to.Topic, unreached)}, nil
	})
}

// receipt converts the result of a reliable broadcast.
func (n *Node) receipt(ctx context.Context, to api.Target, receipt broadcast.Receipt, err error) (api.Receipt, error) {
	var partial *broadcast.PartialError
	if err != nil && !errors.As(err, &partial) {
		return api.Receipt{}, fault(ctx, n.Cluster.Name(), "broadcast", to, err)
	}
	return api.Receipt{
		ID: receipt.ID.String(), Reliable: true,
		Members: len(receipt.Handled) + len(receipt.Written) + len(receipt.Failed),
		Handled: receipt.Handled, Written: receipt.Written,
		Failed:    n.failures(ctx, to.Topic, receipt.Failed),
		Unreached: n.failures(ctx, to.Topic, receipt.Unreached),
	}, nil
}

// failures describes the errors of a broadcast, by member.
func (n *Node) failures(ctx context.Context, topic string, errs map[string]error) map[string]api.Failure {
	if len(errs) == 0 {
		return nil
	}
	all := make(map[string]api.Failure, len(errs))
	for name, err := range errs {
		code, why, _ := explain(ctx, n.Cluster.Name(), "broadcast", api.Target{Node: name, Topic: topic}, err)
		if errors.Is(err, broadcast.ErrListedDown) {
			code, why = api.CodeNodeFailed, err.Error()
		}
		all[name] = api.Failure{Error: why, Outcome: outcomeOf(err), Code: code}
	}
	return all
}
