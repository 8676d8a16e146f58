package reach

import (
	"errors"
	"slices"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/dial"
	"github.com/parley-mesh/parley/cluster/internal/part"
	"github.com/parley-mesh/parley/cluster/internal/wire"
	"github.com/parley-mesh/parley/internal/await"
)

// A member can become unreachable without noticing, for example because a firewall was added or its router's address
// changed. It may also have been checked only from its local network. Its outbound exchanges refute every suspicion, so
// it would stay listed as alive while receiving nothing. This file detects that with dial-backs. They are triggered by
// a lack of inbound streams (watchInbound), or by distant members that have not reached the node (watchOutside).

// A member requests a dial-back if it has received no inbound stream for a while. Inbound UDP packets do not count,
// because firewalls admit those that look like replies. These constants are multiples of memberlist's PushPullInterval.
const (
	quietExchanges = 10 // time without an inbound stream before the request
	// confirmExchanges is the delay before a failed dial-back is rechecked, so that a transient fault does not demote
	// the node.
	confirmExchanges = 4
)

// demotionChecks is how many dial-backs must fail before a member becomes a leaf, which disconnects its own leaves.
const demotionChecks = 3

const (
	proberPoll     = time.Second      // interval of polls for new probers; multiplied by 1 + members/part.SmallCluster
	mappingRecheck = 30 * time.Second // interval between checks of a mapped address
	outsideRecheck = 2 * time.Minute  // interval between distant checks if the cluster also has nearer members
)

var errLeavesDepend = errors.New("the node remains a full member, because leaves depend on it and no second member has tried to dial it")

// watchInbound requests dial-backs whenever no node has dialed this one for a while.
func (re *Monitor) watchInbound() {
	interval := re.Clock.Exchange
	quiet := quietExchanges * interval
	backoff := await.Backoff{Min: quiet, Max: max(quiet, recheckMax)}
	for {
		before := re.port.Admitted.Load()
		if !await.Sleep(re.Ctx, re.Clock.Scaled(backoff.Next())) {
			return
		}
		if re.port.Admitted.Load() != before || re.Roster.IsLeaf() || !re.missesDialBack() {
			backoff.Reset()
			continue
		}
		if !await.Sleep(re.Ctx, confirmExchanges*interval) {
			return
		}
		if err := re.checkInbound(before); err != nil && !re.Stopping() {
			re.Log.Warn("this node no longer receives inbound traffic; retrying", "err", err)
		}
	}
}

func (re *Monitor) missesDialBack() bool {
	probers := re.probers()
	if len(probers) == 0 {
		return false
	}
	report, err := re.ask(re.Ctx, probers[0].Record)
	return err != nil || !report.reached()
}

// checkInbound demotes this member to a leaf if no dial-back or other inbound stream arrives. admitted is the count of
// inbound streams before the checks.
func (re *Monitor) checkInbound(admitted uint64) error {
	failed, err := re.askProbers(re.probers())
	if failed == nil || re.port.Admitted.Load() != admitted {
		return err
	}
	return re.demote(failed)
}

// watchOutside requests dial-backs from the most distant members. It does so promptly until one of them has reached
// this node, and periodically afterward.
func (re *Monitor) watchOutside() {
	backoff := await.Backoff{Min: recheckMin, Max: recheckMax}
	// retry is the earliest time of the next check while reachability or the mapped address is unverified.
	var retry time.Time
	var asked []prober
	checked := time.Now()
	var changed <-chan struct{} // nil makes awaitPoll poll instead of waiting for a change
	for re.awaitPoll(changed, checked) {
		changed = re.Roster.NextVersion()
		re.Roster.RLock()
		state, proven, mapped := re.state, re.proven, re.own.mapped
		re.Roster.RUnlock()
		if state.isLeaf() {
			// Leaves are checked by awaitDialable.
			asked = nil
			continue
		}
		all := re.probers()
		far := farthest(all)
		if len(far) == 0 {
			continue
		}
		isUnconfirmed := slices.ContainsFunc(all, mapped.needs)
		isUnverified := isUnconfirmed || far[0].scope > proven
		if !isUnverified || probersChanged(asked, far) {
			backoff.Reset()
			retry = time.Time{}
		}
		asked = far
		hasNearer := len(far) < len(all)
		if isUnverified {
			changed = nil
		}
		var err error
		switch mayRetry := time.Now().After(retry); {
		case mayRetry && isUnconfirmed:
			// Only one prober has confirmed the mapped address, and a second one is now available.
			err = re.reviewMapping(mapped)
		case mayRetry && isUnverified,
			far[0].scope == mapped.scope && time.Since(checked) > mappingRecheck,
			hasNearer && time.Since(checked) > outsideRecheck:
			// No member this distant has dialed this node yet, or a periodic check is due.
			err = re.checkOutside(far, hasNearer)
			checked = time.Now()
		default:
			continue
		}
		changed = nil // poll, because the result may require further checks
		if time.Now().After(retry) {
			retry = time.Now().Add(backoff.Next())
		}
		if err != nil && !re.Stopping() {
			re.Quiet.Warn("members in other networks cannot reach this node; retrying", "err", err)
		}
	}
}

func probersChanged(before, now []prober) bool {
	if len(before) == 0 || before[0].scope != now[0].scope {
		return true
	}
	return len(before) == 1 && (len(now) > 1 || before[0].Key != now[0].Key)
}

// awaitPoll waits until watchOutside should run again, and returns false if the node stops. If this node is alone,
// awaitPoll returns as soon as another member appears, because that member may be unable to reach this node until
// watchOutside has announced a mapped address.
//
// If changed is not nil, awaitPoll first waits until it is closed or the next routine check is due.
func (re *Monitor) awaitPoll(changed <-chan struct{}, checked time.Time) bool {
	if members := re.Roster.Gossiping(); members > 1 {
		var routine <-chan time.Time
		if !re.Roster.IsLeaf() {
			routine = time.After(mappingRecheck - time.Since(checked)%mappingRecheck)
		}
		if changed != nil {
			select {
			case <-changed:
			case <-routine:
			case <-re.Ctx.Done():
			}
		}
		return await.Sleep(re.Ctx, re.Clock.Until(proberPoll*time.Duration(1+members/part.SmallCluster)))
	}
	for {
		changed := re.Roster.NextChange()
		if re.Roster.Gossiping() > 1 {
			return true
		}
		select {
		case <-changed:
		case <-re.Ctx.Done():
			return false
		}
	}
}

// checkOutside demotes this member to a leaf if the distant probers have no route to it. If all members share one
// network without NAT, a failure is more likely a transient link fault, so the decision is left to watchInbound.
func (re *Monitor) checkOutside(far []prober, hasNearer bool) error {
	failed, err := re.askProbers(far)
	if failed == nil || !failed.noDetour || !hasNearer && failed.SeenAs == failed.Addr.Addr() {
		// A node that may still be reachable through a relay stays a member.
		return err
	}
	return re.demote(failed)
}

// failure is the result of askProbers if no prober has reached this node.
type failure struct {
	*proberReport      // the last report
	probers       int  // number of distinct probers
	noDetour      bool // a prober also failed to connect through a relay
}

// askProbers requests dial-backs until one arrives, and applies that report. It returns a failure only after
// demotionChecks dial-backs have failed. These must come from at least two different probers, unless there is only one.
func (re *Monitor) askProbers(probers []prober) (*failure, error) {
	mapped := re.addresses().mapped
	var last *proberReport
	byName := make(map[string]*proberReport)
	failures := 0
	for i := 0; i < 2*demotionChecks && failures < demotionChecks && len(probers) > 0 && !re.Roster.IsLeaf(); i++ {
		report, err := re.ask(re.Ctx, probers[i%len(probers)].Record)
		if err != nil {
			continue
		}
		if report.reached() {
			return nil, re.accept(report)
		}
		last = report
		byName[report.Member] = report
		failures++
	}
	if failures < demotionChecks || len(byName) < min(2, len(probers)) {
		return nil, nil
	}
	f := &failure{proberReport: last, probers: len(byName)}
	if mapped.scope == f.scope && !re.isOutweighed(f) {
		// Withdraw the mapped address, because the probers in its scope can no longer reach it.
		if err := re.dropMapping(mapped.ip); err != nil {
			return nil, err
		}
	}
	// No direct dial arrived. Check whether a relayed one does, using the first conclusive result.
	for _, report := range byName {
		switch re.askForDetour(re.Ctx, report.at) {
		case wire.Connected: // a relay works, as behind a load balancer or a bastion
			return nil, nil
		case wire.NoIndirectRoute:
			f.noDetour = true
			return f, nil
		}
	}
	return f, nil
}

// isOutweighed reports whether to disregard a failed dial-back because other evidence shows that this node is
// reachable. That is the case if only one prober failed, and a leaf has connected to this node from at least as far
// away or through address translation.
func (re *Monitor) isOutweighed(f *failure) bool {
	if f.probers >= 2 {
		return false
	}
	re.Roster.RLock()
	defer re.Roster.RUnlock()
	for _, leaf := range re.Conns.Leaves {
		source, own := dial.AddrOf(leaf.RemoteAddr()).Addr(), leaf.Latest.Addr.Addr()
		isTranslated := source != own && source.Is4() == own.Is4() // by a router, a load balancer or a tunnel
		if isTranslated || re.scopeOf(source, f.Addr.Addr()) >= min(f.scope, scopeOtherFamily) {
			return true
		}
	}
	return false
}

func (re *Monitor) demote(f *failure) error { return re.becomeLeaf(re.Ctx, f, demoted) }
