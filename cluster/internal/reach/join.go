package reach

import (
	"context"
	"net/netip"
	"slices"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/mlnet"
	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/net/dialrace"
)

// This file contains the join step that decides whether the node becomes a member or a leaf.

// Join joins the cluster of the member at addr, as a leaf if this node proves to be unreachable. Otherwise, it calls
// exchange to join as a member.
func (re *Monitor) Join(ctx context.Context, addr netip.AddrPort, exchange func() error) error {
	switch {
	case re.Roster.IsLeaf():
		return re.Leaf.Join(ctx, addr, re.beginLeafJoin)
	case !re.needsCheck():
		// This node's reachability is already known, or it is already in a cluster.
		return exchange()
	case addr.Addr() == re.LocalAddr().Addr():
		return re.joinOnOwnHost(ctx, addr, exchange)
	case re.Observer:
		return re.joinAsObserver(ctx, addr, exchange)
	}
	return re.joinChecked(ctx, addr, exchange)
}

func (re *Monitor) joinChecked(ctx context.Context, seed netip.AddrPort, exchange func() error) error {
	report, err := re.examine(ctx, seed)
	mlnet.Restart(ctx) // restart the timeout, because on a high-latency link the checks may have used most of it
	// A node cannot test its own reachability, so ignore a report from a seed with this node's name. The state exchange
	// below shows whether that seed is this instance.
	if err == nil && (report.Member != re.Name || re.Observer) {
		err = re.applyFirstReport(ctx, report)
	}
	if context.Cause(ctx) == mlnet.ErrOutrun && !re.Dialer.IsPermanent(err) {
		// Complete the check in the background. Another seed admitted this node first and may have skipped the check,
		// for example because both run on one host.
		re.finishFirstCheck()
	}
	if err != nil || re.Roster.IsLeaf() {
		return err
	}
	return exchange()
}

// joinOnOwnHost joins at a seed on the local host. No dial-back is needed, unless the seed address is the local end of
// a tunnel.
func (re *Monitor) joinOnOwnHost(ctx context.Context, seed netip.AddrPort, exchange func() error) error {
	isTunnel := func() bool {
		v, err := re.AskWhereSeen(ctx, seed)
		return err == nil && v.translated
	}
	mayBeLeaf := re.NoLeaf == nil
	if mayBeLeaf && !re.Observer {
		// Check for a tunnel first, so that a remote cluster does not list this node at a loopback address.
		if isTunnel() {
			return re.joinChecked(ctx, seed, exchange)
		}
		return exchange()
	}
	err := exchange()
	if err != nil || re.Roster.IsAnnounced(seed) || re.Observer && !mayBeLeaf || !isTunnel() {
		return err
	}
	return re.joinChecked(ctx, seed, exchange)
}

// joinAsObserver joins without a dial-back, because peers dial an observer only to answer its queries. In parallel with
// the state exchange, the observer asks which address the seed sees, and becomes a leaf if it is behind NAT.
func (re *Monitor) joinAsObserver(ctx context.Context, addr netip.AddrPort, exchange func() error) error {
	if re.advertisesLoopbackTo(addr) {
		v := &Result{Addr: re.Roster.Self().Addr, Cause: ErrLoopback}
		return re.applyFirstReport(ctx, &proberReport{Result: v, at: addr})
	}
	if re.NoLeaf != nil {
		return exchange()
	}
	checked := make(chan *Result, 1)
	go func() {
		v, _ := re.AskWhereSeen(ctx, addr)
		checked <- v
	}()
	err := exchange()
	if v := <-checked; err == nil && v != nil && v.SeenAs != re.Roster.Self().Addr.Addr() {
		v.Addr = re.Roster.Self().Addr
		v.Cause = errNotTried
		// Ignore the error, because an observer can send even without a home.
		_ = re.applyFirstReport(ctx, &proberReport{Result: v, at: addr})
	}
	return err
}

// needsCheck reports whether a join must start with a dial-back. A new node skips it if other nodes have already joined
// through it, and relies on the checks in demotion.go.
func (re *Monitor) needsCheck() bool {
	re.Roster.RLock()
	defer re.Roster.RUnlock()
	return re.needsCheckLocked()
}

func (re *Monitor) needsCheckLocked() bool {
	return re.state == moved || re.state == unchecked && re.Roster.IsAlone()
}

func (re *Monitor) isUnchecked() bool {
	re.Roster.RLock()
	defer re.Roster.RUnlock()
	return re.state == unchecked || re.state == moved
}

// checkAtMember asks some member to dial back, and applies the result. It returns nil if no member can be asked.
func (re *Monitor) checkAtMember(ctx context.Context) error {
	probers := re.probers()
	if len(probers) == 0 {
		return nil
	}
	if rest := probers[1:]; len(rest) > 0 {
		// If the first prober does not respond, this node may have moved to another network, so try one of the most
		// distant probers next.
		i := slices.Index(rest, farthest(rest)[0])
		rest[0], rest[i] = rest[i], rest[0]
	}
	var attempts []dialrace.Attempt[*proberReport]
	for _, p := range probers[:min(len(probers), demotionChecks)] {
		ask := func(ctx context.Context) (*proberReport, error) {
			if !re.isUnchecked() {
				return nil, errOverruled // a concurrent check has already decided
			}
			return re.ask(ctx, p.Record)
		}
		attempts = append(attempts, dialrace.Attempt[*proberReport]{Run: ask, FallbackDelay: 2 * re.dialBackTimeout()})
	}
	report, winner, _ := dialrace.First(ctx, attempts)
	if winner < 0 {
		return nil
	}
	return re.applyFirstReport(ctx, report)
}

// finishFirstCheck retries, in the background, a dial-back check that a join left incomplete. It gives up if the node
// is permanently refused as a leaf, because each attempt to become one disrupts its connections. watchInbound still
// checks the node later.
func (re *Monitor) finishFirstCheck() {
	if re.Observer || re.isFinishing.Swap(true) {
		return
	}
	re.Go(func() {
		defer re.isFinishing.Store(false)
		backoff := await.Backoff{Min: time.Second, Max: recheckMax}
		for !re.isReachable() && len(re.probers()) > 0 {
			err := re.checkAtMember(re.Ctx)
			if err != nil && !re.Stopping() {
				re.Log.Warn("this node has joined, but receives no inbound traffic", "err", err)
			}
			if re.Dialer.IsPermanent(err) || !backoff.Sleep(re.Ctx) {
				return
			}
		}
	})
}

// applyFirstReport acts on a single prober's report, for a node that is joining or has moved.
func (re *Monitor) applyFirstReport(ctx context.Context, report *proberReport) error {
	if report.reached() {
		return re.accept(report)
	}
	return re.becomeLeaf(ctx, &failure{proberReport: report, probers: 1}, undialable)
}

func (re *Monitor) accept(report *proberReport) error {
	return re.Publisher.Update("sign the mapped address", func() error { return re.acceptLocked(report) })
}

func (re *Monitor) acceptLocked(report *proberReport) error {
	if re.state.isLeaf() || report.Addr.Addr() != re.own.local {
		return nil // obsolete report: the node has since become a leaf or changed its address
	}
	if err := re.setMappingLocked(re.mappingOfLocked(report)); err != nil {
		return err
	}
	re.state = dialable
	re.proven = max(re.proven, report.proves())
	return nil
}

// mappingOfLocked returns the NAT mapping that this node should use after a successful report.
func (re *Monitor) mappingOfLocked(report *proberReport) mapping {
	m, present := report.mapped, re.own.mapped
	if !m.ip.IsValid() || m.ip == present.ip || m.scope < present.scope {
		// The prober found no new public address, or found one that is reachable less widely than the current one.
		return present
	}
	isNew := re.needsCheckLocked() || re.state.isLeaf()
	m.main = (isNew || present.main) && report.Cause != nil && m.ip.Is4() == re.own.local.Is4()
	return m
}
