package cluster

import (
	"context"
	"errors"
	"net/netip"
	"slices"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/mlnet"
	"github.com/parley-mesh/parley/cluster/internal/roster"
)

// This file is the join of a leaf: its first home is a seed, or a member that the seed names.

// lodgeAtSeed is a leaf's state exchange. It returns when the leaf has the member list.
func (n *Node) lodgeAtSeed(ctx context.Context, seed netip.AddrPort) error {
	if n.hasBeenLodged() && len(n.candidatesAt(seed)) > 0 {
		return n.awaitKnownSeed(ctx, seed)
	}
	n.mu.Lock()
	n.homes.joining++
	n.mu.Unlock()
	defer n.endLodgeAtSeed()
	var l *lodging
	err := n.joiner.tryWithOthers(ctx, seed, func(addr netip.AddrPort) (err error) {
		mlnet.Prolong(ctx, attemptTime)
		l, err = n.lodge(ctx, addr, func() {})
		return err
	})
	if errors.Is(err, ErrHungUp) {
		return errSeedKnowsNoLeaves
	}
	if err == nil {
		err = n.awaitList(ctx, l)
	}
	if err == nil {
		n.spreadFromSeed(l)
		n.spawn(func() { n.checkAlias(l) })
	}
	return err
}

func (n *Node) candidatesAt(addr netip.AddrPort) []*roster.Record {
	return slices.DeleteFunc(n.homeCandidates(), func(r *roster.Record) bool { return n.dialAddr(r) != addr })
}

// awaitKnownSeed is the join at a seed that is listed. keepHomes dials it, when its turn has come.
func (n *Node) awaitKnownSeed(ctx context.Context, seed netip.AddrPort) error {
	if err := n.awaitList(ctx, nil); err != nil {
		return err
	}
	if !slices.ContainsFunc(n.candidatesAt(seed), (*roster.Record).Alive) {
		return errors.New("this leaf's homes do not list it as alive")
	}
	return nil
}

// endLodgeAtSeed makes a member again of a node that no seed has taken as a leaf. Its next join begins with a check.
func (n *Node) endLodgeAtSeed() {
	_ = n.publisher.update("cease to be a leaf", func() error { // fails only if the node is stopping
		n.homes.joining--
		if n.homes.joining > 0 || n.homes.lodged || n.settings.Leaf == LeafAlways {
			return nil
		}
		return n.setLeaf(false)
	})
}

var errSeedKnowsNoLeaves = &hungUpError{"hung up on a leaf: if it is of an earlier release, upgrade all members; else it belongs to another cluster, or is still starting"}

// hungUpError is ErrHungUp in other words.
type hungUpError struct{ text string }

func (e *hungUpError) Error() string { return e.text }
func (e *hungUpError) Unwrap() error { return ErrHungUp }

// awaitList waits until some home has sent the whole member list, and for as long as the list of l keeps coming.
func (n *Node) awaitList(ctx context.Context, l *lodging) error {
	for {
		n.mu.RLock()
		changed := n.homes.changed.Next()
		listed := slices.ContainsFunc(n.homes.lodgings, func(l *lodging) bool { return l.listed })
		lost := l != nil && len(n.homes.lodgings) == 0
		n.mu.RUnlock()
		switch {
		case listed:
			return nil
		case lost:
			return ErrHungUp
		case l != nil: // its tether ends if nothing arrives
			mlnet.Prolong(ctx, 2*attemptGap)
		}
		select {
		case <-changed:
		case <-time.After(attemptGap):
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
}

// spreadFromSeed marks the lodging at a seed for replacement, unless the leaf would have chosen it anyway. Otherwise
// the seed would be a home of all leaves.
func (n *Node) spreadFromSeed(l *lodging) {
	candidates := slices.DeleteFunc(n.homeCandidates(), func(r *roster.Record) bool { return !r.Alive() })
	rank := slices.IndexFunc(candidates, func(r *roster.Record) bool { return r.Name == l.name })
	n.mu.Lock()
	defer n.mu.Unlock()
	l.makeshift = rank >= wantedHomes && !n.settings.Observer
	trySend(n.homes.wake, struct{}{})
}
