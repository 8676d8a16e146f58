package cluster

import (
	"context"
	"errors"
	"log/slog"
	"maps"
	"math/rand/v2"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/mlnet"
	"github.com/parley-mesh/parley/cluster/internal/roster"
	"github.com/parley-mesh/parley/internal/await"
)

// What one round of rejoin may cost.
const (
	rejoinPicks  = 3 // failed members and seeds that are missing
	rejoinUrgent = 8 // addresses, while no other member is alive

	// In each round about diallersPerCluster nodes of the cluster dial a missing seed or a recently failed member.
	// All older failures together get the dials of rejoinPicks recent ones, however many there are.
	diallersPerCluster = 3
	recentFailure      = 10 * time.Minute
)

// rejoin dials missing seeds and failed members until the node stops. memberlist never dials a dead node, so the
// halves of a partition would stay apart. The pause between rounds doubles from rejoinMin to rejoinMax while
// something is missing. Otherwise the next round waits for a change of the member list; see restTime.
//
// The same goroutine serves requestExchange and expires departed members.
func (j *joiner) rejoin() {
	n := j.node
	p := n.settings.profile
	var others int // live peers in the latest round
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
			// Something is newly missing or may work now, so the pauses begin anew.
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
			wake = time.Now().Add(p.recheck) // its end signals rejoinNow
			continue
		}
		if time.Now().Before(next) {
			// A change or a repair has ended the wait, and the next round is not due yet.
			wake = next
			continue
		}
		n.expire()
		endRetry := n.sharing.beginRetry()
		failed, alive, peers := j.census()
		if peers > others {
			j.seeds.RetryFailed() // the new member may be a seed, whose error would be stale
		}
		others = peers
		missing := j.dialMissing(n.ctx, failed, alive, others)
		if others == 0 && n.view.gossiping() < 2 && j.retryFallback(failed) {
			missing = true
		}
		endRetry()
		if !missing && others <= smallCluster { // a large census is costly, and a failure signals rejoinNow
			pauses.Reset()
		}
		next = time.Now().Add(pauses.Next())
		switch {
		case n.homes.isResting():
			// A resting leaf tries its seeds when it wakes for its homes.
			wake = n.timing.rhythm.After(time.Now(), restBeat)
		case missing:
			wake = next
		default:
			wake = time.Now().Add(j.restTime())
		}
	}
}

// restTime returns how long rejoin has nothing to do if the member list stays as it is: until a seed is to be resolved
// again, a leaf asks for a second opinion, or a departed member may have expired.
func (j *joiner) restTime() time.Duration {
	n := j.node
	rest := j.seeds.UntilDue(n.settings.profile.recheck)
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

// dialMissing tries some of the seeds and members that a census lacks, and reports whether it lacks any.
func (j *joiner) dialMissing(ctx context.Context, failed map[netip.AddrPort]*roster.Record, alive map[netip.AddrPort]bool, others int) bool {
	urgent := others == 0 || j.seeds.Waiting()
	seeds, reached, anyDue := j.seedAddresses(ctx, urgent, alive)
	someSeeds := pick(slices.Collect(maps.Keys(seeds)), rejoinUrgent/2)
	someFailed := pick(slices.Collect(maps.Keys(failed)), rejoinUrgent)
	j.missing.Store(new(slices.Concat(someSeeds, someFailed)))
	if len(failed)+len(seeds) == 0 {
		// No address is left to dial, but a seed that has not resolved is still missing.
		return urgent && anyDue
	}
	var recent, old []netip.AddrPort
	for addr, member := range failed {
		if _, isSeed := seeds[addr]; isSeed {
			// It is dialed as a seed.
			continue
		}
		if time.Since(member.Since) < recentFailure {
			recent = append(recent, addr)
		} else {
			old = append(old, addr)
		}
	}
	var chosen []netip.AddrPort
	if urgent {
		// This node dials its seeds itself, and does not leave them to a random few of the cluster.
		chosen = pick(slices.Collect(maps.Keys(seeds)), rejoinUrgent)
	} else {
		recent = slices.AppendSeq(recent, maps.Keys(seeds))
	}
	share := slices.DeleteFunc(append(recent, pick(old, rejoinPicks)...), func(netip.AddrPort) bool {
		return rand.IntN(others+1) >= diallersPerCluster
	})
	chosen = append(chosen, pick(share, max(1, rejoinPicks-others/largeCluster))...)
	for i, err := range j.attempt(ctx, chosen...) {
		addr := chosen[i]
		s, isSeed := seeds[addr]
		attrs := []any{"addr", addr.String()}
		if isSeed {
			attrs = append(attrs, "seed", s.Text)
		} else {
			attrs = append(attrs, "peer", failed[addr].Name)
		}
		if err == nil {
			if isSeed {
				reached[s] = true
				j.seeds.Answered(s, time.Now().Add(seedPause))
			}
			if isSeed || others == 0 {
				j.node.log.Info("rejoined", attrs...)
			}
			continue
		}
		if member := failed[addr]; member != nil {
			// The member may answer at another of its addresses.
			j.node.dialer.Search(member)
		}
		// One address that answers is enough for a seed.
		if isSeed && !reached[s] {
			j.seeds.Failed(s, err)
		}
		if ctx.Err() == nil && !errors.Is(err, ErrSelf) {
			j.node.rejoinLog.Line(addr.String(), slog.LevelInfo, "cannot reach a node; retrying", append(attrs, "err", err)...)
		}
	}
	return true
}

// census returns the failed members by address, the addresses of live members, and the number of live peers.
func (j *joiner) census() (failed map[netip.AddrPort]*roster.Record, alive map[netip.AddrPort]bool, others int) {
	n := j.node
	failed = make(map[netip.AddrPort]*roster.Record)
	alive = make(map[netip.AddrPort]bool)
	n.mu.RLock()
	defer n.mu.RUnlock()
	for r := range n.table.Listed() {
		if r.Leaf && r.Key != n.key {
			continue // it is not dialed, and its address may be that of another node
		}
		addr := n.dialer.Addr(r)
		if r.Alive() {
			for _, addr := range append(n.dialer.Candidates(r), addr) {
				alive[addr] = true
				delete(failed, addr)
			}
			if r.Key != n.key {
				others++
			}
		} else if r.Status == roster.Failed && !isRevoked(r) && !alive[addr] && !n.publisher.saysLeafLocked() {
			// A leaf leaves failed members to its homes.
			failed[addr] = r
		}
	}
	return failed, alive, others
}

// seedAddresses resolves the seeds that are due and returns the addresses that
// are no live members. reached has the seeds with a live member; anyDue reports whether any seed was due.
func (j *joiner) seedAddresses(ctx context.Context, urgent bool, alive map[netip.AddrPort]bool) (missing map[netip.AddrPort]seed, reached map[seed]bool, anyDue bool) {
	n := j.node
	now := time.Now()
	due := j.seeds.Due(urgent, now, n.settings.profile.recheck)
	addrs := make([][]netip.AddrPort, len(due))
	errs := make([]error, len(due))
	var wg sync.WaitGroup
	for i, s := range due {
		wg.Go(func() { addrs[i], errs[i] = j.resolveSeed(ctx, s) })
	}
	wg.Wait()
	missing = make(map[netip.AddrPort]seed)
	reached = make(map[seed]bool)
	for i, s := range due {
		if err := errs[i]; err != nil {
			j.seeds.Failed(s, err)
			if !errors.Is(err, ErrSelf) && ctx.Err() == nil {
				n.rejoinLog.Line("seed "+s.Text, slog.LevelInfo, "cannot use a seed; retrying", "seed", s.Text, "err", err)
			}
			continue
		}
		for _, addr := range addrs[i] {
			if alive[addr] {
				reached[s] = true
				j.seeds.Answered(s, now.Add(n.settings.profile.recheck))
			} else {
				missing[addr] = s
			}
		}
	}
	return missing, reached, len(due) > 0
}

// attempt exchanges states with addrs and returns the result of each.
func (j *joiner) attempt(ctx context.Context, addrs ...netip.AddrPort) []error {
	n := j.node
	limit := n.timing.scaled(n.settings.profile.retryDial)
	return j.staggered(ctx, len(addrs), limit, func(ctx context.Context, i int) error {
		n.count(&n.stats.RejoinAttempts)
		ctx, cancel := mlnet.WithinTrips(ctx, limit, exchangeTrips)
		defer cancel()
		err := j.joinAt(ctx, addrs[i])
		if err == nil {
			n.count(&n.stats.RejoinSuccesses)
		}
		return err
	})
}

// pick returns up to most of addrs, chosen at random.
func pick(addrs []netip.AddrPort, most int) []netip.AddrPort {
	rand.Shuffle(len(addrs), func(i, j int) { addrs[i], addrs[j] = addrs[j], addrs[i] })
	return addrs[:min(most, len(addrs))]
}
