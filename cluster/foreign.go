package cluster

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"

	"github.com/parley-mesh/parley/cluster/internal/mlnet"
	"github.com/parley-mesh/parley/cluster/internal/redial"
	"github.com/parley-mesh/parley/cluster/internal/seeds"
	"github.com/parley-mesh/parley/cluster/internal/wire"
)

// Without certificates, any node with the same cluster name and key accepts a join. This file keeps retries from
// merging two such clusters after a node was moved from one to the other, or an address was reused.

// foreignError means that the node at a remembered address does not belong to this node's cluster.
type foreignError struct {
	name string
	addr netip.AddrPort
}

func (e *foreignError) Error() string {
	return fmt.Sprintf("the node there, %s, belongs to another cluster; to merge the two clusters, join %v explicitly", e.name, e.addr)
}

// rejoinAt is joinAt for an address that this node only remembers.
func (j *joiner) rejoinAt(ctx context.Context, addr netip.AddrPort) error {
	return j.joinTarget(ctx, redial.Target{Addr: addr})
}

// joinTarget joins at a target unless another cluster answers there.
func (j *joiner) joinTarget(ctx context.Context, t redial.Target) error {
	if j.node.identity != nil || t.Seed && t.Name == "" {
		return j.joinAt(ctx, t.Addr)
	}
	result, err := j.query(ctx, t.Addr, false)
	switch {
	case errors.Is(err, ErrHungUp):
		// The first releases hang up on a query.
	case err != nil:
		return err
	case j.isForeign(t, result):
		return &foreignError{name: result.member, addr: t.Addr}
	}
	mlnet.Restart(ctx)
	return j.joinAt(ctx, t.Addr)
}

// isForeign reports whether the node that answered at a target belongs to another cluster.
func (j *joiner) isForeign(t redial.Target, result *queryResult) bool {
	view := wire.View{Oldest: result.member}
	if result.view != nil {
		view = *result.view
	}
	j.node.mu.RLock()
	defer j.node.mu.RUnlock()
	if view.KnowsAsker || j.knowsLocked(view.Oldest) {
		return false
	}
	// A seed may have been replaced by a new node, or have been joined by new nodes first. It is foreign only if the
	// former member has itself joined other nodes.
	return !t.Seed || result.member == t.Name && view.HasSeed
}

// hasWorkingSeed reports whether a configured seed is another live member.
func (j *joiner) hasWorkingSeed() bool {
	return slices.ContainsFunc(j.seeds.Explicit(), func(e seeds.Entry) bool { return !e.Tried.IsZero() && e.Err == nil })
}

// beginSeedJoin is called before a join that may lead this node into another cluster. The caller calls end when it has
// updated the status of the seeds.
func (j *joiner) beginSeedJoin() (end func()) {
	j.seedJoins.Add(1)
	return func() {
		j.seedJoins.Add(-1)
		j.noticeMove()
	}
}

// mayBeMovingToLocked reports whether this node may just be moving to the cluster of the named node, which must then
// not learn the former members. Node.mu is held.
func (j *joiner) mayBeMovingToLocked(name string) bool {
	return j.node.identity == nil && j.seedJoins.Load() > 0 && len(j.formerPeers) > 0 && !j.formerPeers[name]
}

// noticeMove forgets the peers from before the restart if a seed has led this node into a cluster whose oldest member
// is not among them. It decides once, when the node has its first peer.
func (j *joiner) noticeMove() {
	n := j.node
	if n.identity != nil || j.seedJoins.Load() > 0 {
		return
	}
	hasWorkingSeed := j.hasWorkingSeed()
	n.mu.Lock()
	former, oldest := j.formerPeers, j.oldestPeerLocked()
	if oldest != nil {
		j.formerPeers = nil
	}
	hasMoved := hasWorkingSeed && len(former) > 0 && oldest != nil && !former[oldest.Name]
	if hasMoved {
		j.stopExpectingLocked()
		for name := range former {
			if r := n.table.Current(name); r != nil && !r.Alive() {
				n.table.Remove(r.Key)
			}
		}
		clear(j.absent.peers)
		clear(j.absent.vacated)
	}
	n.mu.Unlock()
	if hasMoved {
		j.forgetContacts(func(name string) bool { return former[name] })
		n.log.Info("the seed belongs to a different cluster than before the restart, so this node has forgotten its former members")
	}
}
