package cluster

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/homeconn"
	"github.com/parley-mesh/parley/cluster/internal/leaf"
	"github.com/parley-mesh/parley/cluster/internal/mlnet"
	"github.com/parley-mesh/parley/cluster/internal/pace"
	"github.com/parley-mesh/parley/cluster/internal/part"
	"github.com/parley-mesh/parley/cluster/internal/redial"
	"github.com/parley-mesh/parley/cluster/internal/roster"
	"github.com/parley-mesh/parley/cluster/internal/seeds"
	"github.com/parley-mesh/parley/identity"
	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/net/sockerr"
)

// This file contains the retry loop. memberlist never dials a node that it considers dead, so without the loop a
// restarted seed would never rejoin and a partition would never heal. updateTargets collects the addresses to dial, and
// package redial schedules the attempts.

const (
	// routineProbes is the time between routine redials, in probe intervals. It keeps the cost of redialing members
	// that never return below a tenth of the idle traffic.
	routineProbes = 10

	// savingInterval is the time between routine redials on a leaf that saves power.
	savingInterval = 10 * time.Minute
)

// rejoin runs retry rounds until the node stops. While there is work, it backs off exponentially from rejoinMin to
// rejoinMax. Otherwise, it sleeps until the member list changes or routine work is due.
//
// The same goroutine serves requestExchange, stores the member list, and expires departed members.
func (j *joiner) rejoin() {
	p := j.settings.profile
	backoff := await.Backoff{Min: p.rejoinMin, Max: p.rejoinMax}
	next := time.Now().Add(backoff.Next())
	wake := next
	changed := j.roster.NextVersion()
	for {
		select {
		case <-time.After(time.Until(wake)):
		case <-changed:
			changed = nil
			wake = time.Now().Add(min(time.Until(wake), p.rejoinMin)) // wait briefly, because changes come in bursts
			continue
		case <-j.roster.RejoinRequests():
			// A member has gone missing or a retry may now succeed, so restart the backoff.
			backoff = await.Backoff{Min: j.clock.Scaled(p.rejoinMin), Max: p.rejoinMax}
			if soon := time.Now().Add(backoff.Next()); soon.Before(next) || next.Before(time.Now()) {
				next = soon
			}
		case addr := <-j.exchangeNow:
			j.repair(addr)
		case <-j.ctx.Done():
			return
		}
		changed = j.roster.NextVersion()
		j.savePeers()
		if member := j.leaf.SecondOpinion(); member != nil {
			j.trust.Consult(j.dialer.Addr(member))
		}
		if j.transport.Hidden.Load() {
			wake = time.Now().Add(p.recheck) // the first join wakes the loop through Roster.RequestRejoin
			continue
		}
		if time.Now().Before(next) {
			// A change or a repair woke the loop before the next round was due.
			wake = next
			continue
		}
		j.expire()
		round := j.retry(j.ctx)
		// Do not reset the backoff in a large cluster, where rounds are expensive. A departure still resets it through
		// Roster.RequestRejoin.
		if !round.Busy && j.roster.Gossiping() <= part.SmallCluster {
			backoff.Reset()
		}
		delay := backoff.Next()
		if round.Restarting {
			delay = min(delay, pace.Jitter(j.clock.Scaled(p.rejoinMax/3)))
		}
		next = time.Now().Add(delay)
		switch {
		case j.leaf.IsSleeping():
			// A leaf that is saving power tries its seeds only when it wakes up to contact its homes.
			wake = j.clock.After(time.Now(), homeconn.PowerSaveInterval)
		case round.Busy:
			wake = next
		default:
			wake = time.Now().Add(j.idleTime(round))
		}
	}
}

func (j *joiner) retry(ctx context.Context) redial.Round {
	if j.checkJoined() != nil && j.sharing.joins.Load() == 0 {
		defer j.sharing.beginJoin()() // a state must not count as synced while the member list is still arriving
	}
	j.presence.ForgetUnlisted()
	c := j.census()
	needsSeed := j.needsSeed(c)
	j.resolveDueSeeds(ctx, needsSeed)
	j.updateTargets()
	// After an identity change, such as "parley ca sync", retry the addresses that seemed to belong to another CA.
	if j.identity != nil && j.dialedIdentity != j.identity.Changed() {
		j.dialedIdentity = j.identity.Changed()
		j.targets.RetryForeign()
	}
	j.noticeMove()
	round := j.targets.Next(j.retryBudget(c))
	if len(round.Dial) > 0 {
		j.dialTargets(ctx, round.Dial)
	}
	j.catchUpIfDue(ctx)
	j.listExpectedAsFailed()
	apart := j.leaf.Introduce()
	isPending := j.checkOnlyMember(ctx)
	round.Busy = round.Busy || apart || isPending || needsSeed && j.hasUnresolvedSeed()
	return round
}

// needsSeed reports whether the node must dial its seeds urgently: it is alone, or none of its newly added seeds has
// answered.
func (j *joiner) needsSeed(c census) bool { return c.peers == 0 || j.seeds.Waiting() }

func (j *joiner) retryBudget(c census) redial.Cluster {
	budget := redial.Cluster{Nodes: c.peers + 1, Interval: routineProbes * j.clock.Probe}
	if j.roster.IsLeaf() {
		budget.Nodes = max(1, j.roster.Living())
	}
	if j.savesPower() {
		budget.Interval = savingInterval
	}
	return budget
}

func (j *joiner) idleTime(round redial.Round) time.Duration {
	rest := j.seeds.UntilDue(j.seedSchedule(false))
	if round.IdleDelay > 0 {
		rest = min(rest, round.IdleDelay)
	}
	j.roster.RLock()
	defer j.roster.RUnlock()
	if len(j.dialer.conns.OwnLocked()) == 1 {
		rest = min(rest, leaf.SecondOpinionInterval)
	}
	for r := range j.table.Listed() {
		if r.IsRevoked() {
			rest = min(rest, revokedRetention-time.Since(r.Since))
		}
	}
	return rest
}

func (j *joiner) dialTargets(ctx context.Context, targets []redial.Target) {
	wasAlone := j.roster.IsAlone()
	if slices.ContainsFunc(targets, func(t redial.Target) bool { return t.Seed }) {
		defer j.beginSeedJoin()()
	}
	defer j.updateTargets() // refreshes the status of the seeds
	errs := j.inBackground(ctx, len(targets), func(ctx context.Context, i int) error {
		t := &targets[i]
		err := j.joinTarget(ctx, t.Addr, t)
		if outcomeOf(err) == redial.Rejected && err != mlnet.ErrLoopedBack && t.Seed && t.Name == "" && j.hasReachedMemberAt(t.Addr) {
			// One node behind a balancer may be starting or stopping. In a large cluster, the seed would be reported as
			// dead for a long time.
			err = j.joinTarget(ctx, t.Addr, t)
		}
		return err
	})
	alive := j.census().alive
	for i, err := range errs {
		t := targets[i]
		if ctx.Err() != nil || errors.Is(err, mlnet.ErrOutrun) {
			continue // an interrupted attempt is not the target's fault
		}
		outcome := outcomeOf(err)
		// Give up on an address that belongs to another CA, unless it is a configured seed, which an operator may be
		// fixing.
		if isOtherCA(err, t) && !slices.Contains(j.seedAddresses(), t.Addr) {
			outcome = redial.Foreign
		}
		j.targets.Record(t.Addr, outcome, err)
		attrs := []any{"addr", t.Addr.String()}
		if t.Name != "" {
			attrs = append(attrs, "peer", t.Name)
		}
		member := j.roster.Current(t.Name)
		switch {
		case err == nil && (t.Seed && alive[t.Addr] || wasAlone && !j.roster.IsAlone()):
			j.log.Info("rejoined", attrs...)
		case err == nil, errors.Is(err, ErrSelf):
		case outcome == redial.Foreign:
			j.log.Info("a node of another CA has the address of a former member, so it is no longer retried", append(attrs, "err", err)...)
			continue
		case t.Seed || t.Failed || errors.As(err, new(*foreignError)): // do not log members that left, which are expected to be unreachable
			j.rejoinLog.Line(t.Addr.String(), slog.LevelInfo, "cannot reach a node; retrying", append(attrs, "err", err)...)
		}
		if err != nil && t.Failed && member != nil {
			j.dialer.Search(member) // the member may answer at another of its addresses
		}
	}
}

func outcomeOf(err error) redial.Outcome {
	switch {
	case err == nil:
		return redial.Joined
	case errors.As(err, new(*foreignError)), permanent(err), errors.Is(err, ErrHungUp), errors.Is(err, ErrSelf), isRefusal(err), sockerr.Reset(err):
		return redial.Rejected
	}
	return redial.Unreachable
}

// isOtherCA reports whether a join failed because the peer's certificate is not from a CA or issuer that this node
// trusts. The nodes have already exchanged charters, so one outdated charter cannot be the cause.
//
// Two nodes of the same CA get the same error if both charters are outdated, for example after a restore. That clears
// up when a third node updates the peer. To keep retrying until then, isOtherCA returns false if the peer has the
// expected name and is this node's only route to its cluster (t.Urgent).
func isOtherCA(err error, t redial.Target) bool {
	peer, ok := errors.AsType[*identity.PeerError](err)
	if !ok || t.Urgent && peer.Name == t.Name {
		return false
	}
	return errors.Is(peer, identity.ErrStranger) || errors.Is(peer, identity.ErrOtherCluster)
}

func (j *joiner) attempt(ctx context.Context, addrs ...netip.AddrPort) []error {
	return j.inBackground(ctx, len(addrs), func(ctx context.Context, i int) error { return j.joinAt(ctx, addrs[i]) })
}

func (j *joiner) inBackground(ctx context.Context, count int, join func(context.Context, int) error) []error {
	limit := j.clock.Scaled(j.settings.profile.retryDial)
	return j.staggered(ctx, count, limit, func(ctx context.Context, i int) error {
		j.count(&j.stats.RejoinAttempts)
		ctx, cancel := mlnet.WithRoundTripTimeout(ctx, limit, mlnet.ExchangeTrips)
		defer cancel()
		err := join(ctx, i)
		if err == nil {
			j.count(&j.stats.RejoinSuccesses)
		}
		return err
	})
}

// The code below collects the redial targets: the addresses of seeds, failed members and saved members at which no live
// member is listed. It also derives each seed's status from the targets.

// census is a summary of the live members. It omits other leaves, whose addresses may also belong to other nodes.
type census struct {
	alive map[netip.AddrPort]bool // every address that a live member advertises, including this node
	peers int
}

func (j *joiner) census() census {
	j.roster.RLock()
	defer j.roster.RUnlock()
	return j.censusLocked()
}

func (j *joiner) censusLocked() census {
	c := census{alive: make(map[netip.AddrPort]bool)}
	records := slices.Collect(j.table.Gossipers())
	if own := j.table.Current(j.name); own != nil && own.Key == j.key && own.Leaf {
		records = append(records, own)
	}
	for _, r := range records {
		if !r.Alive() {
			continue
		}
		// An address at which r was reached, but which r does not advertise, may lead to other nodes next time. Leaves and
		// observers leave it to the members to find those.
		addrs := r.Addrs()
		if r.Key != j.key && (j.settings.Observer || j.roster.IsLeaf()) {
			addrs = j.dialer.Candidates(r)
		}
		for _, addr := range addrs {
			c.alive[addr] = true
		}
		if r.Key != j.key {
			c.peers++
		}
	}
	return c
}

func (j *joiner) departedAddresses() (map[netip.AddrPort]redial.Target, census) {
	j.roster.RLock()
	defer j.roster.RUnlock()
	c := j.censusLocked()
	targets := make(map[netip.AddrPort]redial.Target)
	isAnyDisplaced := false // a live member has the address of a departed one
	add := func(t redial.Target) {
		isAnyDisplaced = isAnyDisplaced || c.alive[t.Addr]
		// If several members have used an address, the most recent one wins.
		if known, ok := targets[t.Addr]; !c.alive[t.Addr] && (!ok || t.Since.After(known.Since) || t.Name == known.Name) {
			targets[t.Addr] = t
		}
	}
	for _, p := range j.absent.peers {
		for _, addr := range p.Addrs {
			add(redial.Target{Addr: addr, Name: p.Name, Since: p.Since})
		}
	}
	for r := range j.table.Gossipers() {
		if r.Status == roster.Failed && !r.IsRevoked() {
			add(redial.Target{Addr: j.dialer.Addr(r), Name: r.Name, Since: r.Since, Failed: true})
		}
	}
	for addr, since := range j.absent.vacated {
		if _, known := targets[addr]; isAnyDisplaced && !known {
			add(redial.Target{Addr: addr, Since: since})
		}
	}
	return targets, c
}

func (j *joiner) updateTargets() {
	departed, c := j.departedAddresses()
	targets := make(map[netip.AddrPort]redial.Target)
	for addr, t := range departed {
		if j.shouldDial(t, c) && !j.isOwnAddress(addr) {
			targets[addr] = t
		}
	}
	if c.peers == 0 {
		// Saved contacts never expire, so a node can find its cluster no matter how long it has been alone.
		for _, m := range j.peerCache.Members() {
			for _, addr := range slices.DeleteFunc(m.Addrs(), func(addr netip.AddrPort) bool { return c.alive[addr] }) {
				t := departed[addr]
				t.Addr, t.Name, t.Urgent = addr, cmp.Or(t.Name, m.Name), true
				targets[addr] = t
			}
		}
	}
	entries, needsSeed := j.seeds.Entries(), j.needsSeed(c)
	for _, e := range entries {
		for _, addr := range e.Addrs {
			if !c.alive[addr] && (!e.Implicit || !j.settings.Observer || c.peers == 0) {
				t := departed[addr]
				t.Addr, t.Seed, t.Urgent = addr, true, needsSeed
				targets[addr] = t
			}
		}
	}
	j.targets.Update(targets)
	for _, e := range entries {
		j.updateSeedStatus(e, c, departed)
	}
	j.revocationSources.Store(new(chooseRevocationSources(entries, targets)))
}

// isOwnAddress is a cheaper Node.isSelf that checks only loopback addresses with this node's port.
func (j *joiner) isOwnAddress(addr netip.AddrPort) bool {
	return addr.Port() == j.transport.Bound.Port() && addr.Addr().IsLoopback() && j.isSelf(addr)
}

// shouldDial reports whether this node redials a departed member itself, rather than relying on other nodes.
func (j *joiner) shouldDial(t redial.Target, c census) bool {
	switch {
	case j.roster.IsLeaf():
		return j.leaf.MustDial(t.Name, t.Failed, t.Since)
	case j.settings.Observer:
		return t.Failed || c.peers == 0
	}
	return true
}

// updateSeedStatus records whether a seed is reachable. The departure of the member at a seed's address counts as a
// failed attempt, because in a large cluster this node may never dial that address itself.
func (j *joiner) updateSeedStatus(e seeds.Entry, c census, departed map[netip.AddrPort]redial.Target) {
	var failure error
	for _, addr := range e.Addrs {
		tried, err := j.targets.Result(addr)
		if c.alive[addr] || !tried.IsZero() && err == nil {
			j.seeds.Answered(e.Seed)
			return
		}
		member := departed[addr]
		if member.Name != "" {
			j.seeds.SetRetired(e.Seed, !member.Failed)
		}
		if err == nil && member.Name != "" && e.Err == nil && e.Tried.Before(member.Since) {
			err = fmt.Errorf("%s was last seen at this address, and is not alive", member.Name)
		}
		if failure == nil && (err != e.Err || tried.After(e.Tried)) {
			failure = err
		}
	}
	if failure != nil {
		j.noteSeedFailure(e.Seed, failure)
	}
}

func chooseRevocationSources(entries []seeds.Entry, targets map[netip.AddrPort]redial.Target) []netip.AddrPort {
	const mostSeeds, mostFailed = 4, 8
	var missingSeeds, failed []netip.AddrPort
	for _, e := range entries {
		for _, addr := range e.Addrs {
			if _, isMissing := targets[addr]; isMissing && !e.Implicit {
				missingSeeds = append(missingSeeds, addr)
			}
		}
	}
	for addr, t := range targets {
		if t.Failed {
			failed = append(failed, addr)
		}
	}
	return slices.Concat(pick(missingSeeds, mostSeeds), pick(failed, mostFailed))
}

func pick(addrs []netip.AddrPort, most int) []netip.AddrPort {
	rand.Shuffle(len(addrs), func(i, j int) { addrs[i], addrs[j] = addrs[j], addrs[i] })
	return addrs[:min(most, len(addrs))]
}

// seedSchedule returns how often seeds are resolved. A seed that has just failed may return at another address, so it
// is resolved sooner. In a large cluster, only a random few nodes resolve it early, because a lookup may call a cloud
// API.
func (j *joiner) seedSchedule(needsSeed bool) seeds.Schedule {
	s := seeds.Schedule{Always: needsSeed, Routine: j.settings.profile.recheck}
	if rand.IntN(max(1, j.roster.Living())) < part.SmallCluster {
		s.Restart = redial.RestartWindow
	}
	return s
}

func (j *joiner) resolveDueSeeds(ctx context.Context, needsSeed bool) {
	var wg sync.WaitGroup
	for _, s := range j.seeds.Due(j.seedSchedule(needsSeed)) {
		wg.Go(func() {
			addrs, err := j.resolveSeed(ctx, s)
			if ctx.Err() != nil {
				return
			}
			j.seeds.Resolved(s, addrs, err)
			if err != nil && !errors.Is(err, ErrSelf) {
				j.rejoinLog.Line("seed "+s.Text, slog.LevelInfo, "cannot use a seed; retrying", "seed", s.Text, "err", err)
			}
		})
	}
	wg.Wait()
}

// hasUnresolvedSeed reports whether any seed currently has no address. That includes a DNS name that resolves only to
// this node, since other nodes may be added to it.
func (j *joiner) hasUnresolvedSeed() bool {
	return slices.ContainsFunc(j.seeds.Entries(), func(e seeds.Entry) bool {
		return len(e.Addrs) == 0 && !(errors.Is(e.Err, ErrSelf) && addressOf(e.Seed).IsValid())
	})
}

// repair exchanges states with a member whose list differs, or that needs to refute a report of its failure.
func (j *joiner) repair(addr netip.AddrPort) {
	j.count(&j.stats.Repairs)
	before := j.roster.Version()
	err := j.attempt(j.ctx, addr)[0]
	j.log.Debug("exchanged states to repair a member list", "addr", addr.String(), "err", err)
	if j.roster.Version() != before {
		j.exchanges.comparison.noteHelped(time.Now().Add(j.exchanges.repairDelay()))
	}
}

// expire drops what has been kept for long enough.
func (j *joiner) expire() {
	j.enforcer.unlistRevoked()
	j.expireAbsent()
	j.roster.Lock()
	defer j.roster.Unlock()
	j.roster.ExpireLocked(LeftRetention, FailedRetention)
	j.timing.forgetExpiredLocked()
	j.dialer.ExpireLocked(j.table)
}
