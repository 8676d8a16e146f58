package agent

import (
	"context"
	"errors"
	"strconv"
	"time"

	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/text/display"
	"github.com/parley-mesh/parley/unicast"
)

func (n *Node) Members(ctx context.Context) ([]api.Member, error) {
	release, err := n.trackAll(ctx)
	defer release()
	if err != nil {
		return nil, err
	}
	n.fetchServices(ctx, "")
	return n.knownMembers(), nil
}

// Members is like Node.Members, but does not present an agent that has not reached its cluster as a cluster of one.
// The members that it remembers from before a restart are listed as failed.
func (a *Agent) Members(ctx context.Context) ([]api.Member, error) {
	notJoined := a.checkSeeds()
	members, err := a.Node.Members(ctx)
	if notJoined != nil && len(members) == 1 && !members[0].Leaf { // a leaf's entry shows that its list is incomplete
		return nil, notJoined
	}
	return members, err
}

func (n *Node) knownMembers() []api.Member {
	all := n.Cluster.Members()
	members := make([]api.Member, len(all))
	away := n.awayLeaves()
	for i, m := range all {
		members[i] = n.member(m)
		members[i].Away = away[m.Name] && m.Status == cluster.Failed
		members[i].Route = display.RouteTo(friend.Of(n.Cluster).Router(), m.Name)
		if members[i].Self && friend.Of(n.Cluster).IsCutOff() {
			// Show this node as a leaf without homes, from which clients infer that the list is partial.
			members[i].Leaf, members[i].Homes = true, nil
		}
	}
	return members
}

func (n *Node) event(e cluster.Event) api.Event {
	out := api.Event{Type: string(e.Type), Time: e.Time, Lost: e.Lost}
	if e.Type != cluster.EventLagged {
		out.Member = new(n.member(e.Member))
	}
	return out
}

func (n *Node) awayLeaves() map[string]bool {
	return friend.Of(n.Cluster).Router().Away()
}

// fetchServices refreshes the services of a node, a group or, if target is empty, all members. It uses at most half
// of the time left in ctx. A member that does not respond keeps its last known services.
func (n *Node) fetchServices(ctx context.Context, target string) {
	ctx, cancel := await.Share(ctx, 0.5)
	defer cancel()
	_ = n.Cluster.FetchServices(ctx, target, "")
}

func (n *Node) Ping(ctx context.Context, to api.SendOptions) (pong api.Pong, err error) {
	if err := n.await(ctx, "ping", to, unicast.ServiceRep); err != nil {
		return pong, err
	}
	options := append(callOptions(to, &pong.Member), unicast.ReportVia(&pong.Via))
	pong.Took, err = n.Mail.Ping(ctx, to.Node, options...)
	for to.Wait && isStopping(err) && await.Sleep(ctx, queryInterval) {
		pong.Took, err = n.Mail.Ping(ctx, to.Node, options...)
	}
	if err != nil {
		return pong, fault(ctx, senderOf(n.Cluster), "ping", to, err)
	}
	return pong, nil
}

func (n *Node) await(ctx context.Context, op string, to api.SendOptions, service string) error {
	if err := to.CheckOptions(op); err != nil {
		return err
	}
	if !to.Wait {
		n.awaitTarget(ctx, to.Node)
		return nil
	}
	start := time.Now()
	err := n.Cluster.WaitForNode(ctx, to.Node, service)
	switch {
	case err == nil:
		return nil
	case errors.Is(ctx.Err(), context.DeadlineExceeded):
		_, lookup := n.Cluster.Lookup(to.Node, service)
		why, next := "the node did not appear", api.Advise("start it, or increase %s", api.OptionTimeout)
		if to.Group() != "" {
			_, lookup = n.Cluster.GroupMembers(to.Node)
			why, next = "no member entered the group", api.Advise("start one, or increase %s", api.OptionTimeout)
		}
		why += " within " + display.Duration(time.Since(start))
		near := similar(lookup)
		if obstacle, remedy := explainIsolation(lookup); obstacle != "" {
			why, next, near = why+": "+obstacle, remedy, ""
		}
		return api.Failed(api.CodeTimeout, api.NotDelivered, op+" to "+display.Word(to.Node), why, next, err).Suggesting(near)
	}
	return fault(ctx, senderOf(n.Cluster), op, to, err)
}

func (n *Node) member(m cluster.Member) api.Member {
	services := make(map[string]string, len(m.Services))
	for name, e := range m.Services {
		services[name] = e.URL
	}
	tags := m.Tags
	if tags == nil {
		tags = map[string]string{}
	}
	return api.Member{
		Name: m.Name, Addr: m.Addr, Status: string(m.Status), Tags: tags, Services: services,
		Instance: strconv.FormatUint(m.Instance, 16), Epoch: m.Epoch, Since: m.Since,
		Self: m.Instance == n.Cluster.Instance(), Stale: m.Stale, Leaf: m.Leaf, Homes: m.Homes,
	}
}
