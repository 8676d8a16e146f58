package agent

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"time"

	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/cmd/internal/api"
	"github.com/parley-mesh/parley/cmd/internal/display"
	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/unicast"
)

// Members lists the nodes of the cluster, by name.
func (n *Node) Members(ctx context.Context) ([]api.Member, error) {
	n.fetchServices(ctx, "")
	all := n.Cluster.Members()
	members := make([]api.Member, len(all))
	for i, m := range all {
		members[i] = n.member(m)
	}
	return members, nil
}

// fetchServices brings the services of a node, a group or, for "", all members up to date. It takes at most half of
// the time that ctx has left. A member that does not answer keeps its last known services.
func (n *Node) fetchServices(ctx context.Context, target string) {
	ctx, cancel := await.Share(ctx, 0.5)
	defer cancel()
	_ = n.Cluster.FetchServices(ctx, target, "")
}

// Send returns nil when the peer's handler has returned nil.
func (n *Node) Send(ctx context.Context, to api.Target, body []byte) error {
	if err := n.await(ctx, "send", to, unicast.ServiceRep); err != nil {
		return err
	}
	err := n.untilListened(ctx, api.KindSend, to, func(to api.Target) error {
		return n.Mail.Send(ctx, to.Node, to.Topic, body, options(to)...)
	})
	if err != nil {
		return fault(ctx, n.Cluster.Name(), "send", to, err)
	}
	return nil
}

// Request returns the peer's reply.
func (n *Node) Request(ctx context.Context, to api.Target, body []byte) ([]byte, error) {
	if err := n.await(ctx, "request", to, unicast.ServiceRep); err != nil {
		return nil, err
	}
	var reply []byte
	err := n.untilListened(ctx, api.KindRequest, to, func(to api.Target) (err error) {
		reply, err = n.Mail.Request(ctx, to.Node, to.Topic, body, options(to)...)
		return err
	})
	if err != nil {
		return nil, fault(ctx, n.Cluster.Name(), "request", to, err)
	}
	return reply, nil
}

// options returns the call options that to asks for.
func options(to api.Target) (all []unicast.CallOption) {
	if to.TTL > 0 {
		all = append(all, unicast.TTL(to.TTL))
	}
	if to.Key != "" {
		all = append(all, unicast.Key(to.Key))
	}
	if to.Idempotent {
		all = append(all, unicast.Idempotent)
	}
	if to.Owner != "" {
		all = append(all, unicast.Owner(to.Owner))
	}
	if to.Member != nil {
		all = append(all, unicast.ReportNode(to.Member))
	}
	return all
}

// Push queues a message for the peer, unless the peer says that the topic has no listener.
// A listener that ended within the last second may go unnoticed.
func (n *Node) Push(ctx context.Context, to api.Target, body []byte) error {
	if err := n.await(ctx, "push", to, unicast.ServicePull); err != nil {
		return err
	}
	err := n.untilListened(ctx, api.KindPush, to, func(to api.Target) error {
		to, err := n.resolveOwner(ctx, to)
		if err != nil {
			return err
		}
		if missing := n.queryListener(ctx, api.KindPush, to); missing != nil {
			return missing
		}
		return n.Mail.Push(ctx, to.Node, to.Topic, body)
	})
	if err != nil {
		return fault(ctx, n.Cluster.Name(), "push", to, err)
	}
	return nil
}

// Ping measures a round trip over the overlay.
func (n *Node) Ping(ctx context.Context, to api.Target) (pong api.Pong, err error) {
	if err := n.await(ctx, "ping", to, unicast.ServiceRep); err != nil {
		return pong, err
	}
	if pong.Took, err = n.Mail.Ping(ctx, to.Node, append(options(to), unicast.ReportVia(&pong.Via))...); err != nil {
		return pong, fault(ctx, n.Cluster.Name(), "ping", to, err)
	}
	return pong, nil
}

// await checks the target's options, and waits for the node or a member of the group if to.Wait is set.
func (n *Node) await(ctx context.Context, op string, to api.Target, service string) error {
	if err := checkGroupOptions(op, to); err != nil || !to.Wait {
		return err
	}
	start := time.Now()
	err := n.Cluster.WaitForNode(ctx, to.Node, service)
	switch {
	case err == nil:
		return nil
	case errors.Is(ctx.Err(), context.DeadlineExceeded):
		_, lookup := n.Cluster.Lookup(to.Node, service)
		why, next := "it was not there", "start it, or give --timeout more time"
		if to.Group() != "" {
			_, lookup = n.Cluster.GroupMembers(to.Node)
			why, next = "the group got no member", "start one, or give --timeout more time"
		}
		if near := similar(lookup); near != "" {
			next = "did you mean " + near + "? (" + next + ")"
		}
		return api.NewFault(api.CodeTimeout, api.NotDelivered, fmt.Sprintf(
			"%s to %s failed (%s): %s within %s; %s",
			op, display.Word(to.Node), api.NotDelivered, why, display.Duration(time.Since(start)), next), err)
	}
	return fault(ctx, n.Cluster.Name(), op, to, err)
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
		Self: m.Instance == n.Cluster.Instance(), Stale: m.Stale,
	}
}
