package agent

import (
	"context"
	"errors"
	"maps"
	"slices"

	"github.com/parley-mesh/parley/broadcast"
	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/unicast"
)

// broadcast sends to all other nodes, or to all members of a group, which may include this node.
func (n *Node) broadcast(ctx context.Context, d api.Delivery) (api.Receipt, error) {
	switch {
	case d.IsGossip():
		if err := n.Cast.BestEffort(d.Topic, d.Body); err != nil {
			return api.Receipt{}, fault(ctx, senderOf(n.Cluster), "broadcast", d.SendOptions, err)
		}
		if friend.Of(n.Cluster).IsCutOff() {
			return api.Receipt{}, nil // a leaf without a home reaches no nodes, because only homes forward gossip
		}
		return api.Receipt{Members: n.countOthers(ctx)}, nil
	case d.Node == "":
		receipt, err := n.Cast.Reliable(ctx, d.Topic, d.Body)
		return n.receipt(ctx, d.SendOptions, receipt, err)
	}
	receipt, err := n.Cast.To(ctx, d.Node, d.Topic, d.Body)
	return n.receipt(ctx, d.SendOptions, receipt, err)
}

// Recipients lists the members of a group that a file is to be copied to.
func (n *Node) Recipients(ctx context.Context, to api.SendOptions) (api.Recipients, error) {
	if err := n.await(ctx, "cp", to, unicast.ServiceRep); err != nil {
		return api.Recipients{}, err
	}
	return await.Fetched(ctx, n.Cluster, to.Node, func() (api.Recipients, error) {
		live, unreached, err := n.Cast.Members(to.Node)
		if err != nil {
			return api.Recipients{}, fault(ctx, senderOf(n.Cluster), "cp", to, err)
		}
		return api.Recipients{Alive: slices.Sorted(maps.Keys(live)), Unreached: n.failures(ctx, to.Topic, unreached)}, nil
	})
}

func (n *Node) receipt(ctx context.Context, to api.SendOptions, receipt broadcast.Receipt, err error) (api.Receipt, error) {
	// These two errors are dropped because api.Delivery.Check derives them from the receipt.
	if err != nil && !errors.As(err, new(*broadcast.PartialError)) && !errors.Is(err, broadcast.ErrAlone) {
		return api.Receipt{}, fault(ctx, senderOf(n.Cluster), "broadcast", to, err)
	}
	return api.Receipt{
		ID: receipt.ID.String(), Reliable: true,
		Members: len(receipt.Handled) + len(receipt.Written) + len(receipt.Failed),
		Handled: receipt.Handled, Written: receipt.Written,
		Failed:    n.failures(ctx, to.Topic, receipt.Failed),
		Unreached: n.unreached(ctx, to.Topic, receipt.Unreached),
	}, nil
}

// unreached converts errors for Receipt.Unreached. A member that shut down during the call gets the same code as one
// that left earlier, so that --alive ignores both.
func (n *Node) unreached(ctx context.Context, topic string, errs map[string]error) map[string]api.Failure {
	all := n.failures(ctx, topic, errs)
	for name, failure := range all {
		if errors.As(errs[name], new(*unicast.Error)) {
			if failure.Code == api.CodeNoService && failure.Outcome == api.NotDelivered {
				failure.Error, failure.PlainError = "it is shutting down", ""
			}
			failure.Code = api.CodeNodeLeft
			all[name] = failure
		}
	}
	return all
}

func (n *Node) failures(ctx context.Context, topic string, errs map[string]error) map[string]api.Failure {
	if len(errs) == 0 {
		return nil
	}
	all := make(map[string]api.Failure, len(errs))
	for name, err := range errs {
		f := explain(ctx, senderOf(n.Cluster), "broadcast", api.SendOptions{Node: name, Topic: topic}, err)
		switch {
		case errors.Is(err, broadcast.ErrListedDown):
			f = explainPeerText(api.CodeNodeFailed, err.Error(), api.Advice{}, err)
		case api.IsTarget(name):
			// Use CodeNoReply, because the other codes would suggest that the node is down.
			f = explainPeerText(api.CodeNoReply, err.Error(), api.Advice{}, err)
		}
		all[name] = failureOf(f, outcomeOf(err))
	}
	return all
}

func failureOf(f *api.Fault, outcome string) api.Failure {
	failure := api.Failure{Error: f.Why(), Outcome: outcome, Code: f.Code, Denied: f.Denied}
	if f.Suggestion != "" {
		failure.PlainError = f.Cause
	}
	return failure
}
