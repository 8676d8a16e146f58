package agent

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"strings"
	"sync"

	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/auth/pki"
	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/monitor/status"
)

// Revocations publishes the signed revocation list in p. If p has none, it returns the cluster's current lists.
func (n *Node) Revocations(ctx context.Context, p api.Publication) (r api.PublicationReport, err error) {
	if n.Cluster.Identity() == nil {
		return r, api.NewFault(api.CodeUsage, "", "revocation requires identities, but the node that would publish the list has none; give it --identity", nil)
	}
	if p.Signed == "" {
		ctx, cancel := await.Share(ctx, 0.5) // reserve time for the caller's subsequent publication
		defer cancel()
		signed, err := n.Cluster.PublishedRevocations(ctx)
		if err != nil {
			return r, api.NewFault(api.CodeNoReply, "", err.Error()+"; on a slow link, increase --timeout", err)
		}
		return api.PublicationReport{Signed: string(signed)}, nil
	}
	ctx, cancel := await.Share(ctx, 0.9) // reserve time for sending the report
	defer cancel()
	release, err := n.trackAll(ctx)
	defer release()
	if err != nil {
		return r, err
	}
	var failed []string
	var asking sync.WaitGroup
	defer asking.Wait()
	if n.Cluster.IsObserver() {
		asking.Go(func() { failed = n.failedBeforeJoin(ctx) })
	}
	results, err := n.Cluster.PublishRevocations(ctx, []byte(p.Signed))
	if errors.Is(err, pki.ErrNotSigned) {
		return r, api.NewFault(api.CodeRefused, "", n.Cluster.Name()+" does not trust this CA; specify the cluster's CA with --ca", err)
	}
	if err != nil {
		return r, api.NewFault(api.CodeRefused, "", err.Error(), err)
	}
	for _, m := range n.Cluster.Members() {
		err, asked := results[m.Name]
		row := api.NodeList{Node: m.Name, Status: string(m.Status)}
		switch {
		case !asked && m.Name != n.Cluster.Name():
			r.Unasked = append(r.Unasked, m.Name)
			continue
		case errors.Is(err, cluster.ErrFailed):
			row.Error = whyAway
		case err != nil:
			row.Error = reason(err)
		}
		r.Nodes = append(r.Nodes, row)
	}
	asking.Wait()
	for _, name := range failed {
		r.Nodes = append(r.Nodes, api.NodeList{Node: name, Status: string(cluster.Failed), Error: whyAway})
	}
	slices.SortFunc(r.Nodes, func(a, b api.NodeList) int { return strings.Compare(a.Node, b.Node) })
	return r, nil
}

const whyAway = "it is down or unreachable, and fetches the list when it returns"

func (n *Node) failedBeforeJoin(ctx context.Context) (names []string) {
	members := slices.DeleteFunc(n.Cluster.Members(), func(m cluster.Member) bool { return m.Status != cluster.Alive || m.Observer })
	slices.SortFunc(members, func(a, b cluster.Member) int { return cmp.Compare(a.Epoch, b.Epoch) })
	for _, m := range members[:min(len(members), 3)] {
		answer, err := friend.Of(n.parts).Status().Ask(ctx, m.Name, status.Query{})
		if err != nil {
			continue
		}
		for _, link := range answer.Links {
			if _, listed := n.Cluster.Member(link.Peer); !listed && !link.Failed.IsZero() && codec.ValidName(link.Peer) == nil {
				names = append(names, link.Peer)
			}
		}
		break
	}
	return names
}
