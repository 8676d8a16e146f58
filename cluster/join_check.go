package cluster

import (
	"context"
	"net/netip"
	"slices"

	"github.com/parley-mesh/parley/cluster/internal/mlnet"
	"github.com/parley-mesh/parley/cluster/internal/roster"
)

// This file contains the join step that decides whether the node becomes a member or a leaf.

// joinAtMember joins at addr as a member or as a leaf.
func (j *joiner) joinAtMember(ctx context.Context, addr netip.AddrPort) error {
	n := j.node
	switch {
	case n.isLeaf():
		return n.homes.joinAtSeed(ctx, addr)
	case !n.reachability.needsCheck():
		// This node's reachability is already known, or it is already in a cluster.
		return j.exchangeAndAwaitLeaves(ctx, addr)
	case addr.Addr() == n.reachability.localAddr().Addr():
		return j.joinOnOwnHost(ctx, addr)
	case n.settings.Observer:
		return j.joinAsObserver(ctx, addr)
	}
	return j.joinChecked(ctx, addr)
}

func (j *joiner) joinChecked(ctx context.Context, seed netip.AddrPort) error {
	n := j.node
	report, err := n.reachability.examine(ctx, seed)
	mlnet.Restart(ctx) // restart the timeout, because on a high-latency link the checks may have used most of it
	// A node cannot test its own reachability, so ignore a report from a seed with this node's name. The state exchange
	// below shows whether that seed is this instance.
	if err == nil && (report.Member != n.name || n.settings.Observer) {
		err = n.reachability.applyFirstReport(ctx, report)
	}
	if context.Cause(ctx) == errOutrun && !permanent(err) {
		// Complete the check in the background. Another seed admitted this node first and may have skipped the check,
		// for example because both run on one host.
		n.reachability.finishFirstCheck()
	}
	if err != nil || n.isLeaf() {
		return err
	}
	return j.exchangeAndAwaitLeaves(ctx, seed)
}

// joinOnOwnHost joins at a seed on the local host. No dial-back is needed, unless the seed address is the local end of
// a tunnel.
func (j *joiner) joinOnOwnHost(ctx context.Context, seed netip.AddrPort) error {
	n := j.node
	isTunnel := func() bool {
		v, err := n.reachability.askWhereSeen(ctx, seed)
		return err == nil && v.translated
	}
	mayBeLeaf := n.reachability.whyNoLeaf() == nil
	if mayBeLeaf && !n.settings.Observer {
		// Check for a tunnel first, so that a remote cluster does not list this node at a loopback address.
		if isTunnel() {
			return j.joinChecked(ctx, seed)
		}
		return j.exchangeAndAwaitLeaves(ctx, seed)
	}
	err := j.exchangeAndAwaitLeaves(ctx, seed)
	if err != nil || j.isAnnounced(seed) || n.settings.Observer && !mayBeLeaf || !isTunnel() {
		return err
	}
	return j.joinChecked(ctx, seed)
}

func (j *joiner) isAnnounced(addr netip.AddrPort) bool {
	return slices.ContainsFunc(j.node.livePeers(), func(r *roster.Record) bool { return slices.Contains(r.Addrs(), addr) })
}

func (j *joiner) exchangeAndAwaitLeaves(ctx context.Context, addr netip.AddrPort) error {
	n := j.node
	if err := j.exchange(ctx, addr); err != nil {
		return err
	}
	if n.identity == nil && !j.isAnnounced(addr) {
		_, _ = n.reachability.askWhereSeen(ctx, addr) // without certificates, only this request tells the dialer which node is at addr
	}
	j.catchUpAt(ctx, addr)
	n.presence.awaitWatches(ctx)
	return nil
}

// joinAsObserver joins without a dial-back, because peers dial an observer only to answer its queries. In parallel with
// the state exchange, the observer asks which address the seed sees, and becomes a leaf if it is behind NAT.
func (j *joiner) joinAsObserver(ctx context.Context, addr netip.AddrPort) error {
	n := j.node
	if n.reachability.advertisesLoopbackTo(addr) {
		v := &checkResult{Addr: n.address(), Cause: errLoopback}
		return n.reachability.applyFirstReport(ctx, &proberReport{checkResult: v, at: addr})
	}
	if n.reachability.whyNoLeaf() != nil {
		return j.exchangeAndAwaitLeaves(ctx, addr)
	}
	checked := make(chan *checkResult, 1)
	go func() {
		v, _ := n.reachability.askWhereSeen(ctx, addr)
		checked <- v
	}()
	err := j.exchangeAndAwaitLeaves(ctx, addr)
	if v := <-checked; err == nil && v != nil && v.SeenAs != n.address().Addr() {
		v.Addr = n.address()
		v.Cause = errNotTried
		// Ignore the error, because an observer can send even without a home.
		_ = n.reachability.applyFirstReport(ctx, &proberReport{checkResult: v, at: addr})
	}
	return err
}
