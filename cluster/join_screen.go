package cluster

import (
	"context"
	"fmt"
	"net/netip"

	"github.com/parley-mesh/parley/cluster/internal/mlnet"
	"github.com/parley-mesh/parley/cluster/internal/redial"
	"github.com/parley-mesh/parley/cluster/internal/wire"
)

// A join announces each of the two nodes to the other's cluster, which cannot be undone. A node therefore starts with
// a query, which shows who answers at the address, and whether either node's name is in use (member_claim.go).

// screen decides whether to join at addr. t is the target that is being retried, or nil for an explicit join.
func (j *joiner) screen(ctx context.Context, addr netip.AddrPort, t *redial.Target) (mayJoin bool, err error) {
	mayBeForeign := t != nil && j.identity == nil && (!t.Seed || t.Name != "" || j.hasReachedMemberAt(addr))
	isNew := j.conflicts.isNewcomer()
	if !mayBeForeign && !isNew && (j.settings.Observer || j.roster.IsLeaf() || j.census().alive[addr]) {
		return true, nil // no name is at stake
	}
	q := wire.Query{Asker: j.name}
	if isNew {
		q.Instance, q.Epoch = j.instance, j.roster.Self().Epoch
	}
	var result *queryResult
	err = mlnet.RepeatStep(ctx, func() (err error) {
		result, err = j.query(ctx, addr, q)
		if err == nil && result.view.Instance == j.instance {
			return mlnet.ErrLoopedBack
		}
		return err
	})
	switch {
	case err != nil:
		return false, err
	case t != nil && t.Seed && j.roster.Record(result.key()).Alive() && j.roster.HasMetPeer():
		// A member of this cluster answered. Behind a balancer, the next connection could lead to a node that was not
		// screened.
		j.dialer.NoteReached(result.member, addr)
		return false, nil
	case mayBeForeign && j.isForeign(*t, result):
		if t.Seed && t.Name == "" && len(result.view.Seeds) == 0 {
			return false, nil // the node is starting, and has not resolved the seeds that show where it belongs
		}
		return false, &foreignError{name: result.member, addr: addr}
	case result.view.Holder.IsValid():
		return false, j.conflicts.yieldTo(result.view.Holder)
	case result.view.IsNewcomer && !j.settings.Observer:
		if holder := j.conflicts.findHolder(ctx, result.member, result.view.Instance); holder != nil {
			report := wire.ViewMember{Name: holder.Name, ID: holder.Instance, Addr: holder.Addr}
			_, _ = j.query(ctx, addr, wire.Query{Asker: j.name, Holder: report}) // on failure, the next retry reports it again
			return false, fmt.Errorf("the node there has the name %s, which belongs to the running node at %v; rename or stop it", holder.Name, holder.Addr)
		}
	}
	if result.view.NameWasFreed {
		j.conflicts.isSuccessor.Store(true)
	}
	mlnet.Restart(ctx)
	return true, nil
}
