package parley

import (
	"context"
	"errors"
	"maps"
	"math"
	"slices"

	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/messaging/queries"
	"github.com/parley-mesh/parley/internal/wiring"
	"github.com/parley-mesh/parley/unicast"
)

func (n *Node) audience(ctx context.Context, to queries.Target, onlyAlive bool) (a queries.Audience, err error) {
	if to.Names != nil {
		a, err = n.namedAudience(ctx, to.Names)
	} else {
		a.Nodes, a.Unreached, err = friend.Of(n.Broadcast).Audience(ctx, to.Group)
		a.Ignored = n.leftLongAgo(to.Group, a)
	}
	// A leaf without a home lists every node that it cannot reach as failed, although that node may be running.
	if err != nil || !onlyAlive || friend.Of(n.Cluster).IsCutOff() {
		return a, err
	}
	for node, cause := range a.Unreached {
		if isDown(cause) {
			delete(a.Unreached, node)
			a.Ignored = append(a.Ignored, node)
		}
	}
	slices.Sort(a.Ignored)
	if len(a.Nodes)+len(a.Unreached) == 0 {
		return a, queries.ErrAllDown
	}
	return a, nil
}

// isDown distinguishes a node that has failed or left from one that could not be looked up.
func isDown(cause error) bool {
	return !errors.Is(cause, cluster.ErrNotFetched) && !errors.Is(cause, wiring.ErrPartialView)
}

// leftLongAgo returns the former members of group that are still listed, but are not part of a.
func (n *Node) leftLongAgo(group string, a queries.Audience) []string {
	former := friend.Of(n.Cluster).Expected(group, math.MaxInt64)
	maps.DeleteFunc(former, func(node string, cause error) bool {
		return !errors.Is(cause, cluster.ErrLeft) || a.Unreached[node] != nil || slices.Contains(a.Nodes, node)
	})
	return slices.Sorted(maps.Keys(former))
}

// namedAudience looks up nodes by name. It fails if one is unknown, so that a typo does not start half of a rollout.
func (n *Node) namedAudience(ctx context.Context, names []string) (queries.Audience, error) {
	areKnown := true
	for _, name := range names {
		_, err := n.Cluster.Lookup(name, unicast.ServiceRep) // a leaf then asks its homes for all names in one round trip
		areKnown = areKnown && err == nil
	}
	if areKnown {
		return queries.Audience{Nodes: names, Unreached: make(map[string]error)}, nil
	}
	a := queries.Audience{Unreached: make(map[string]error)}
	for _, name := range names {
		_, err := await.Fetched(ctx, n.Cluster, name, func() (cluster.Endpoint, error) { return n.Cluster.Lookup(name, unicast.ServiceRep) })
		switch {
		case err == nil, errors.Is(err, cluster.ErrNoService): // the request itself will report that the node accepts no messages
			a.Nodes = append(a.Nodes, name)
		case errors.Is(err, cluster.ErrUnknownNode), errors.Is(err, cluster.ErrClosed):
			return queries.Audience{}, err
		default:
			a.Unreached[name] = err
		}
	}
	return a, nil
}
