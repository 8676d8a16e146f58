package cluster

import (
	"context"
	"errors"
	"log/slog"
	"net/netip"
	"slices"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/mlnet"
	"github.com/parley-mesh/parley/cluster/internal/pace"
	"github.com/parley-mesh/parley/cluster/internal/redial"
	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/net/sockerr"
)

// This file is the retry loop. memberlist never dials a node that it considers dead, so without the loop a restarted
// seed or the two sides of a partition would stay apart. targets.go collects the addresses, and package redial
// schedules them.

const (
	// routineProbes is the time between a node's routine dials, in probe intervals. It keeps the cost of members that
	// have left for good below a tenth of the idle traffic.
	routineProbes = 10

	// savingInterval replaces that time on a leaf that saves power.
	savingInterval = 10 * time.Minute
)

// rejoin runs rounds of retries until the node stops. While a round has work, the pause before the next one doubles
// from rejoinMin to rejoinMax. Otherwise the loop sleeps until the member list changes or routine work is due.
//
// The same goroutine serves requestExchange, stores the member list, and expires departed members.
func (j *joiner) rejoin() {
	n := j.node
	p := n.settings.profile
	pauses := await.Backoff{Min: p.rejoinMin, Max: p.rejoinMax}
	next := time.Now().Add(pauses.Next())
	wake := next
	changed := n.view.nextVersion()
	for {
		select {
		case <-time.After(time.Until(wake)):
		case <-changed:
			changed = nil
			wake = time.Now().Add(min(time.Until(wake), p.rejoinMin)) // changes come in bursts
			continue
		case <-j.rejoinNow:
			// Something is newly missing or may work now, so the backoff restarts.
			pauses = await.Backoff{Min: n.timing.scaled(p.rejoinMin), Max: p.rejoinMax}
			if soon := time.Now().Add(pauses.Next()); soon.Before(next) || next.Before(time.Now()) {
				next = soon
			}
		case addr := <-j.exchangeNow:
			j.repair(addr)
		case <-n.ctx.Done():
			return
		}
		changed = n.view.nextVersion()
		j.remember()
		n.homes.seekSecondOpinion()
		if n.transport.Hidden.Load() {
			wake = time.Now().Add(p.recheck) // prepare signals rejoinNow
			continue
		}
		if time.Now().Before(next) {
			// A change or a repair interrupted the pause, and the next round is not due yet.
			wake = next
			continue
		}
		n.expire()
		round := j.retry(n.ctx)
		if !round.Busy && n.view.gossiping() <= smallCluster { // a large census is costly, and a departure signals rejoinNow
			pauses.Reset()
		}
		pause := pauses.Next()
		if round.Restarting {
			pause = min(pause, pace.Jitter(n.timing.scaled(p.rejoinMax/3)))
		}
		next = time.Now().Add(pause)
		switch {
		case n.homes.isResting():
			// A resting leaf tries its seeds when it wakes for its homes.
			wake = n.timing.ticker.After(time.Now(), restBeat)
		case round.Busy:
			wake = next
		default:
			wake = time.Now().Add(j.restTime(round))
		}
	}
}

// retry runs one round.
func (j *joiner) retry(ctx context.Context) redial.Round {
	n := j.node
	defer n.sharing.beginRetry()()
	n.homes.forgetUnlisted()
	c := j.census()
	needsSeed := j.needsSeed(c)
	j.resolveDueSeeds(ctx, needsSeed)
	j.updateTargets()
	j.noticeMove()
	round := j.targets.Next(j.retryBudget(c))
	if len(round.Dial) > 0 {
		j.dialTargets(ctx, round.Dial)
	}
	j.catchUpIfDue(ctx)
	j.listExpectedAsFailed()
	apart := n.homes.introduce()
	round.Busy = round.Busy || apart || needsSeed && j.hasUnresolvedSeed()
	return round
}

// needsSeed reports whether the node must dial its seeds itself: it is alone, or none of its new seeds has answered.
func (j *joiner) needsSeed(c census) bool { return c.peers == 0 || j.seeds.Waiting() }

func (j *joiner) retryBudget(c census) redial.Cluster {
	n := j.node
	budget := redial.Cluster{Nodes: c.peers + 1, Interval: routineProbes * n.timing.probeInterval()}
	if n.isLeaf() {
		budget.Nodes = max(1, n.view.living())
	}
	if n.savesPower() {
		budget.Interval = savingInterval
	}
	return budget
}

// restTime returns how long rejoin has nothing to do if the member list does not change.
func (j *joiner) restTime(round redial.Round) time.Duration {
	n := j.node
	rest := j.seeds.UntilDue(j.seedSchedule(false))
	if round.Rest > 0 {
		rest = min(rest, round.Rest)
	}
	n.mu.RLock()
	defer n.mu.RUnlock()
	if n.homes.countLocked() == 1 {
		rest = min(rest, opinionsOfLoneHome.Every)
	}
	for r := range n.table.Listed() {
		if isRevoked(r) {
			rest = min(rest, revokedRetention-time.Since(r.Since))
		}
	}
	return rest
}

func (j *joiner) wakeRejoin() { trySend(j.rejoinNow, struct{}{}) }

// requestExchange has rejoin exchange states with addr, unless a request is pending.
func (j *joiner) requestExchange(addr netip.AddrPort) { trySend(j.exchangeNow, addr) }

// trySend sends v unless c is full.
func trySend[T any](c chan T, v T) {
	select {
	case c <- v:
	default:
	}
}

// dialTargets tries to join the cluster at each target, and records the results.
func (j *joiner) dialTargets(ctx context.Context, targets []redial.Target) {
	n := j.node
	wasAlone := n.view.isAlone()
	if slices.ContainsFunc(targets, func(t redial.Target) bool { return t.Seed }) {
		defer j.beginSeedJoin()()
	}
	defer j.updateTargets() // for the status of the seeds
	errs := j.inBackground(ctx, len(targets), func(ctx context.Context, i int) error { return j.joinTarget(ctx, targets[i]) })
	alive := j.census().alive
	for i, err := range errs {
		t := targets[i]
		if ctx.Err() != nil || errors.Is(err, errOutrun) {
			continue // an interrupted attempt says nothing about the address
		}
		j.targets.Record(t.Addr, outcomeOf(err), err)
		attrs := []any{"addr", t.Addr.String()}
		if t.Name != "" {
			attrs = append(attrs, "peer", t.Name)
		}
		member := n.current(t.Name)
		switch {
		case err == nil && (t.Seed && alive[t.Addr] || wasAlone && !n.view.isAlone()):
			n.log.Info("rejoined", attrs...)
		case err == nil, errors.Is(err, ErrSelf):
		case t.Seed || t.Failed || errors.As(err, new(*foreignError)): // a member that left is expected to be gone
			n.rejoinLog.Line(t.Addr.String(), slog.LevelInfo, "cannot reach a node; retrying", append(attrs, "err", err)...)
		}
		if err != nil && t.Failed && member != nil {
			n.dialer.Search(member) // the member may answer at another of its addresses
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

// attempt exchanges states with addresses that are known to belong to this cluster, and returns the result of each.
func (j *joiner) attempt(ctx context.Context, addrs ...netip.AddrPort) []error {
	return j.inBackground(ctx, len(addrs), func(ctx context.Context, i int) error { return j.joinAt(ctx, addrs[i]) })
}

// inBackground runs count joins with the time limit of a background attempt, counts them, and returns their results.
func (j *joiner) inBackground(ctx context.Context, count int, join func(context.Context, int) error) []error {
	n := j.node
	limit := n.timing.scaled(n.settings.profile.retryDial)
	return j.staggered(ctx, count, limit, func(ctx context.Context, i int) error {
		n.count(&n.stats.RejoinAttempts)
		ctx, cancel := mlnet.WithinTrips(ctx, limit, exchangeTrips)
		defer cancel()
		err := join(ctx, i)
		if err == nil {
			n.count(&n.stats.RejoinSuccesses)
		}
		return err
	})
}
