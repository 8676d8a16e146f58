package cluster

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"

	"github.com/parley-mesh/parley/cluster/internal/mlnet"
	"github.com/parley-mesh/parley/cluster/internal/roster"
)

// This file is the step of a join that decides between a member and a leaf.

// joinAtMember joins at addr as a member or as a leaf. dialsBack is true if the node there is known to support checks.
func (j *joiner) joinAtMember(ctx context.Context, addr netip.AddrPort, dialsBack bool) error {
	n := j.node
	switch {
	case n.isLeaf():
		return n.homes.joinAtSeed(ctx, addr)
	case !n.reachability.needsCheck():
		// This node has been dialed back before, or is in a cluster already.
		return j.exchangeAndAwaitLeaves(ctx, addr)
	case addr.Addr() == n.reachability.localAddr().Addr():
		return j.joinOnOwnHost(ctx, addr, dialsBack)
	case n.settings.Observer:
		return j.joinAsObserver(ctx, addr)
	}
	return j.joinChecked(ctx, addr, dialsBack)
}

// joinChecked has the seed dial back first.
func (j *joiner) joinChecked(ctx context.Context, seed netip.AddrPort, dialsBack bool) error {
	n := j.node
	report, err := n.reachability.examine(ctx, seed)
	if errors.Is(err, ErrHungUp) && !dialsBack { // an earlier release hangs up on a check, but so does an overloaded seed
		return j.joinUnchecked(ctx, seed)
	}
	mlnet.Restart(ctx) // on a far link the checks take most of the round trips of a join
	// A node is no prober for itself. The exchange tells whether the seed is this instance or another one.
	if err == nil && (report.Member != n.name || n.settings.Observer) {
		err = n.reachability.applyFirstReport(ctx, report)
	}
	if context.Cause(ctx) == errOutrun && !permanent(err) {
		// The seed that has admitted this node may have made no check, as one on its own host.
		n.reachability.finishFirstCheck()
	}
	if err != nil || n.isLeaf() {
		return err
	}
	return j.exchangeAndAwaitLeaves(ctx, seed)
}

// joinOnOwnHost needs no dial back, unless the seed is the near end of a tunnel.
func (j *joiner) joinOnOwnHost(ctx context.Context, seed netip.AddrPort, dialsBack bool) error {
	n := j.node
	isTunnel := func() bool {
		v, err := n.reachability.askWhereSeen(ctx, seed)
		return err == nil && v.copied
	}
	mayBeLeaf := n.reachability.whyNoLeaf() == nil
	if mayBeLeaf && !n.settings.Observer {
		// It asks first, so that the cluster never lists a member at a loopback address.
		if isTunnel() {
			return j.joinChecked(ctx, seed, dialsBack)
		}
		return j.exchangeAndAwaitLeaves(ctx, seed)
	}
	err := j.exchangeAndAwaitLeaves(ctx, seed)
	if err != nil || j.isAnnounced(seed) || n.settings.Observer && !mayBeLeaf || !isTunnel() {
		return err
	}
	return j.joinChecked(ctx, seed, dialsBack)
}

// isAnnounced reports whether a live member has addr in its record.
func (j *joiner) isAnnounced(addr netip.AddrPort) bool {
	return slices.ContainsFunc(j.node.livePeers(), func(r *roster.Record) bool { return slices.Contains(r.Addrs(), addr) })
}

func (j *joiner) exchangeAndAwaitLeaves(ctx context.Context, addr netip.AddrPort) error {
	n := j.node
	if err := j.exchange(ctx, addr); err != nil {
		return err
	}
	if n.identity == nil && !j.isAnnounced(addr) {
		_, _ = n.reachability.askWhereSeen(ctx, addr) // no certificate has told the dialer who answers there
	}
	j.catchUpAt(ctx, addr)
	n.presence.awaitWatches(ctx)
	return nil
}

// joinUnchecked joins at a seed that makes no check, and then asks a member that does, if there is one.
func (j *joiner) joinUnchecked(ctx context.Context, seed netip.AddrPort) error {
	n := j.node
	if n.reachability.advertisesLoopbackTo(seed) {
		return fmt.Errorf("%w, which advertises %s, and does not accept it as a leaf; upgrade the seed, or bind this node to a reachable address of this host", ErrUnreachableFrom, n.Addr())
	}
	err := j.exchangeAndAwaitLeaves(ctx, seed)
	if err == nil {
		err = n.reachability.checkAtMember(ctx)
	}
	if !permanent(err) {
		// The node is no longer alone, so further seeds admit it without a check, and their answer ends ctx.
		n.reachability.finishFirstCheck()
	}
	return err
}

// joinAsObserver spends no time on a dial back, since an observer is dialed only for the answers to its queries.
// It asks beside the exchange where it is seen, and becomes a leaf behind NAT.
func (j *joiner) joinAsObserver(ctx context.Context, addr netip.AddrPort) error {
	n := j.node
	if n.reachability.advertisesLoopbackTo(addr) {
		v := &checkResult{DialBackError: DialBackError{Addr: n.address(), Cause: errLoopback}}
		return n.reachability.applyFirstReport(ctx, &proberReport{checkResult: v, at: addr})
	}
	if n.reachability.whyNoLeaf() != nil {
		return j.exchangeAndAwaitLeaves(ctx, addr)
	}
	checked := make(chan *checkResult, 1)
	go func() { // received below
		v, _ := n.reachability.askWhereSeen(ctx, addr)
		checked <- v
	}()
	err := j.exchangeAndAwaitLeaves(ctx, addr)
	if v := <-checked; err == nil && v != nil && v.SeenAs != n.address().Addr() {
		v.Addr = n.address()
		v.Cause = errNotTried
		_ = n.reachability.applyFirstReport(ctx, &proberReport{checkResult: v, at: addr}) // it can send without a home, too
	}
	return err
}
