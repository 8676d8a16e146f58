package netconn

import (
	"context"
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"slices"

	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/net/dialrace"
)

func (n *Network) dialGroup(ctx context.Context, r route, listener string) (*Conn, error) {
	members, err := n.candidates(ctx, r.target, listener, math.MaxInt)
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

// candidates returns the members of group that may offer listener, in random order and with the avoided ones last. It
// stops looking once it has found enough members that are not avoided.
func (n *Network) candidates(ctx context.Context, group, listener string, enough int) ([]string, error) {
	members, err := await.Fetched(ctx, n.node, group, func() ([]string, error) { return n.node.GroupMembers(group) })
	var preferred, avoided []string
	for i := 0; i < len(members) && len(preferred) < enough; i++ {
		j := i + rand.N(len(members)-i)
		members[i], members[j] = members[j], members[i]
		switch member := members[i]; {
		case !n.paths.MayOffer(member, listener):
		case n.peers.isAvoided(member, listener):
			avoided = append(avoided, member)
		default:
			preferred = append(preferred, member)
		}
	}
	switch {
	case len(preferred)+len(avoided) > 0:
		return append(preferred, avoided...), nil
	case err != nil:
		return nil, err
	}
	return nil, &cluster.LookupError{Node: group, Err: fmt.Errorf("%w: %w", cluster.ErrEmptyGroup, reserved(slices.Min(members), listener))}
}
