package cluster

import (
	"errors"
	"net/netip"
	"slices"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/wire"
	"github.com/parley-mesh/parley/internal/await"
)

// A member can be undialable and not notice: a firewall goes up, its router gets another address, or it has met only
// neighbours so far. Its own exchanges refute every suspicion, so it would stay listed as alive and receive nothing.
// This file has the two reasons for doubt, and the dial backs of probers that follow both.

// Packets say nothing here, since a firewall lets in those that look like answers. So a member at which no stream has
// arrived asks for a dial back. These times are in intervals of state exchanges.
const (
	quietExchanges   = 10 // without a stream, before it asks
	confirmExchanges = 4  // between a failed dial back and askProbers, so that a passing fault makes no leaf
)

// demotionChecks is how many dial backs must fail before a member becomes a leaf, which sends its own leaves away.
const demotionChecks = 3

const (
	proberPoll     = time.Second      // between looks at the member list, for each smallCluster of members
	mappingRecheck = 30 * time.Second // between checks of a mapped address
	outsideRecheck = 2 * time.Minute  // between checks of a member whose neighbours keep it from being quiet
)

// errLeavesDepend is why a member that probers cannot dial stays one.
var errLeavesDepend = errors.New("the node remains a full member, because leaves depend on it and no second member has tried to dial it")

// watchInbound has members dial back when no node has dialed this one for a while.
func (re *reachability) watchInbound() {
	n := re.node
	interval := n.settings.profile.memberlist.PushPullInterval
	quiet := quietExchanges * interval
	backoff := await.Backoff{Min: quiet, Max: max(quiet, recheckMax)}
	for {
		before := n.transport.Admitted.Load()
		if !await.Sleep(n.ctx, n.timing.scaled(backoff.Next())) {
			return
		}
		if n.transport.Admitted.Load() != before || n.isLeaf() || !re.missesDialBack() {
			// A stream has arrived, a leaf expects none, or the cluster is merely quiet.
			backoff.Reset()
			continue
		}
		if !await.Sleep(n.ctx, confirmExchanges*interval) {
			return
		}
		if err := re.checkInbound(before); err != nil && !n.stopping() {
			n.log.Warn("this node no longer receives inbound traffic; retrying", "err", err)
		}
	}
}

// missesDialBack asks one prober, if there is any, and reports whether its dial has failed to arrive.
func (re *reachability) missesDialBack() bool {
	probers := re.probers()
	if len(probers) == 0 {
		return false
	}
	report, err := re.ask(re.node.ctx, probers[0].Record)
	return err != nil || !report.reached()
}

// checkInbound makes a leaf of this member if no dial back arrives, and the count of inbound streams stays at admitted.
func (re *reachability) checkInbound(admitted uint64) error {
	n := re.node
	failed, err := re.askProbers(re.probers())
	if failed == nil || n.transport.Admitted.Load() != admitted {
		// The probers have no verdict, or a stream has arrived while they were asked.
		return err
	}
	return re.demote(failed)
}

// watchOutside has the farthest members dial back: soon if none so far away has done so yet, and then now and again.
func (re *reachability) watchOutside() {
	n := re.node
	backoff := await.Backoff{Min: recheckMin, Max: recheckMax}
	var retry time.Time // of an open question
	var asked []prober
	checked := time.Now()
	var changed <-chan struct{} // nil while a question is open
	for re.awaitPoll(changed, checked) {
		changed = n.view.nextVersion()
		n.mu.RLock()
		state, proven, mapped := re.state, re.proven, re.own.mapped
		n.mu.RUnlock()
		if state.isLeaf() {
			// awaitDialable makes the checks of a leaf.
			asked = nil
			continue
		}
		all := re.probers()
		far := farthest(all)
		if len(far) == 0 {
			// No member on another host can dial back.
			continue
		}
		isUnconfirmed := slices.ContainsFunc(all, mapped.needs)
		isUnverified := isUnconfirmed || far[0].scope > proven
		if !isUnverified || probersChanged(asked, far) {
			// The pauses so far belong to a question that is settled, or to other probers.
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
			// The mapped address rests on one prober, and a second one is listed now.
			err = re.reviewMapping(mapped)
		case mayRetry && isUnverified,
			far[0].scope == mapped.scope && time.Since(checked) > mappingRecheck,
			hasNearer && time.Since(checked) > outsideRecheck:
			// Either no member so far away has dialed this node yet, or a routine check is due.
			err = re.checkOutside(far, hasNearer)
			checked = time.Now()
		default:
			// No check is due.
			continue
		}
		changed = nil // the result may open one
		if time.Now().After(retry) {
			retry = time.Now().Add(backoff.Next())
		}
		if err != nil && !n.stopping() {
			n.quiet.Warn("members in other networks cannot reach this node; retrying", "err", err)
		}
	}
}

// probersChanged reports whether the farthest probers have changed so much that a question is worth asking again at once.
func probersChanged(before, now []prober) bool {
	if len(before) == 0 || before[0].scope != now[0].scope {
		return true
	}
	return len(before) == 1 && (len(now) > 1 || before[0].Key != now[0].Key)
}

// awaitPoll returns when watchOutside should look again, or false when the node stops. The first other member ends the
// wait at once: its packets get lost until this node has signed its mapped address.
//
// With news it first waits for that, or for the next routine check.
func (re *reachability) awaitPoll(changed <-chan struct{}, checked time.Time) bool {
	n := re.node
	if members := n.view.gossiping(); members > 1 {
		var routine <-chan time.Time
		if !n.isLeaf() {
			routine = time.After(mappingRecheck - time.Since(checked)%mappingRecheck)
		}
		if changed != nil {
			select {
			case <-changed:
			case <-routine:
			case <-n.ctx.Done():
			}
		}
		return await.Sleep(n.ctx, n.ticker.Until(proberPoll*time.Duration(1+members/smallCluster)))
	}
	// No other member is alive, so there is no prober.
	for {
		changed := n.view.nextChange()
		if n.view.gossiping() > 1 {
			return true
		}
		select {
		case <-changed:
		case <-n.ctx.Done():
			return false
		}
	}
}

// checkOutside makes a leaf of this member if the probers find no way to it. In one flat network that is more
// likely a passing fault of a link, and is left to watchInbound.
func (re *reachability) checkOutside(far []prober, hasNearer bool) error {
	failed, err := re.askProbers(far)
	if failed == nil || !failed.noDetour || !hasNearer && failed.SeenAs == failed.Addr.Addr() {
		// A node that others may still reach through a relay stays a member.
		return err
	}
	return re.demote(failed)
}

// failure is the result of askProbers if no prober has reached this node.
type failure struct {
	*proberReport      // the last
	probers       int  // different ones
	noDetour      bool // one has tried through other members too
}

// askProbers asks probers until one reaches this node, and accepts its report.
// It returns a failure only on the word of two probers, where there are two.
func (re *reachability) askProbers(probers []prober) (*failure, error) {
	n := re.node
	mapped := re.addresses().mapped
	var last *proberReport
	byName := make(map[string]*proberReport)
	failures := 0
	for i := 0; i < 2*demotionChecks && failures < demotionChecks && len(probers) > 0 && !n.isLeaf(); i++ {
		report, err := re.ask(n.ctx, probers[i%len(probers)].Record)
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
		// Too few probers could be asked.
		return nil, nil
	}
	f := &failure{proberReport: last, probers: len(byName)}
	if mapped.scope == f.scope && !re.isOutweighed(f) {
		// The probers that can judge the mapped address no longer reach it.
		if err := re.dropMapping(mapped.ip); err != nil {
			return nil, err
		}
	}
	// No direct dial arrives. The first prober that can tell decides whether one through a relay does.
	for _, report := range byName {
		switch re.askForDetour(n.ctx, report.at) {
		case wire.Connected: // as behind a load balancer or a bastion
			return nil, nil
		case wire.NoIndirectRoute:
			f.noDetour = true
			return f, nil
		}
	}
	return f, nil
}

// isOutweighed reports whether a single prober stands against leaves that have dialed this node from as far away.
func (re *reachability) isOutweighed(f *failure) bool {
	local := f.Addr.Addr()
	return f.probers < 2 && re.node.homeServer.anyComesFrom(func(source, own netip.Addr) bool {
		isTranslated := source != own && source.Is4() == own.Is4() // by a router, a load balancer or a tunnel
		return isTranslated || re.scopeOf(source, local) >= min(f.scope, scopeOtherFamily)
	})
}

// demote makes a leaf of a settled member.
func (re *reachability) demote(f *failure) error { return re.becomeLeaf(re.node.ctx, f, demoted) }
