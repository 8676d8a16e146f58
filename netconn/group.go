package netconn

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"

	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/net/dialrace"
)

func (n *Network) dialGroup(ctx context.Context, r route, listener string) (*Conn, error) {
	members, err := n.candidates(ctx, r.target, listener)
	if err != nil {
		return nil, err
	}
	if i := slices.Index(members, r.member); i > 0 {
		members[0], members[i] = members[i], members[0]
	}
	attempts := make([]dialrace.Attempt[*Conn], len(members))
	for i, member := range members {
		attempts[i].FallbackDelay = n.peers.slowThreshold(member)
		attempts[i].Run = func(ctx context.Context) (*Conn, error) { return n.dialNode(ctx, member, listener, r) }
	}
	c, winner, errs := dialrace.First(ctx, attempts)
	if winner < 0 {
		for i, err := range errs {
			errs[i] = fmt.Errorf("%s: %w", members[i], err)
		}
		return nil, groupError(errs)
	}
	for i, member := range members[:winner] {
		if errors.Is(errs[i], errUnneeded) {
			continue // this member was not tried
		}
		n.peers.avoid(member, listener)
		n.count(&n.stats.PassedOver)
	}
	return c, nil
}

func (n *Network) candidates(ctx context.Context, group, listener string) ([]string, error) {
	members, err := await.Fetched(ctx, n.node, group, func() ([]string, error) { return n.providers(group, listener) })
	if len(members) == 0 {
		return nil, err
	}
	rand.Shuffle(len(members), func(i, j int) { members[i], members[j] = members[j], members[i] })
	preferred, avoided := n.peers.splitAvoided(members, listener)
	return append(preferred, avoided...), nil
}

func (n *Network) providers(group, listener string) ([]string, error) {
	members, err := n.node.GroupMembers(group)
	if len(members) == 0 {
		return nil, err
	}
	first := members[0]
	members = slices.DeleteFunc(members, func(member string) bool { return !n.paths.MayOffer(member, listener) })
	if len(members) == 0 && err == nil {
		err = &cluster.LookupError{Node: group, Err: fmt.Errorf("%w: %w", cluster.ErrEmptyGroup, reserved(first, listener))}
	}
	return members, err
}
