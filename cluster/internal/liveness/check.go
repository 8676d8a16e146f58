package liveness

import (
	"context"
	"math/rand/v2"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/mlnet"
	"github.com/parley-mesh/parley/cluster/internal/pace"
	"github.com/parley-mesh/parley/cluster/internal/roster"
	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/net/sockerr"
)

const (
	// maxChecks limits the number of concurrent checks. An instance that is waiting for its check stays listed as
	// alive.
	maxChecks = 128

	// exchangesPerCheck is how many members, on average, exchange states with an instance that has passed a check.
	exchangesPerCheck = 3

	// maxExtendedProbes limits the extra probes in one check, so that a member that can send but not receive eventually
	// fails.
	maxExtendedProbes = 3

	// All members check an instance at about the same time. To spread out their handshakes, each member delays its
	// first check and its later checks in proportion to the cluster size, by these amounts per member.
	firstCheckSpread = time.Millisecond
	checkSpread      = 10 * time.Millisecond
)

type activeCheck struct {
	*roster.Record
	stop context.CancelFunc
}

// checkKey identifies a liveness check. A name can have two concurrent checks: one for its live instance, and one for a
// candidate. A candidate is a failed or unknown instance whose signed record has arrived, possibly as a replay.
type checkKey struct {
	name        string
	listedAlive bool
}

// CheckLocked starts liveness checks of r, and reports whether they are running. It does not check an instance that a
// newer one has replaced, for example after a restart.
func (s *Source) CheckLocked(r *roster.Record) bool {
	if r.Observer || s.Roster.IsReplacedLocked(r) || s.Roster.ReliesOnHomesLocked(r) {
		return false
	}
	key := checkKey{r.Name, s.Table.Get(r.Key).Alive()}
	other, busy := s.checks[key]
	switch {
	case !busy:
	case !r.Supersedes(other.Record):
		// This instance is being checked already, or a newer one is.
		return other.Key == r.Key
	default:
		other.stop()
		if other.Key != r.Key {
			s.Roster.FailLocked(other.Key)
		}
	}
	ctx, stop := context.WithCancel(s.Ctx)
	s.checks[key] = activeCheck{r, stop}
	return s.Go(func() { s.run(ctx, r) })
}

// checkOrFailLocked starts liveness checks of a live peer that memberlist does not consider alive. If the peer cannot
// be checked, it is marked as failed.
func (s *Source) checkOrFailLocked(key string) {
	r := s.Table.Get(key)
	if !r.Alive() || key == s.Key || s.Roster.ReliesOnHomesLocked(r) || s.Table.MemberlistHolds(key) {
		return
	}
	if !s.CheckLocked(r) {
		s.Roster.FailLocked(key)
	}
}

// hasCapacityLocked reports whether another candidate can be checked.
func (s *Source) hasCapacityLocked() bool { return len(s.checks) < s.MaxMembers }

func (s *Source) stopLocked(r *roster.Record) {
	for _, key := range []checkKey{{r.Name, true}, {r.Name, false}} {
		if c, ok := s.checks[key]; ok && c.Key == r.Key {
			c.stop()
			delete(s.checks, key)
		}
	}
}

// run checks an instance repeatedly until stopLocked cancels ctx.
func (s *Source) run(ctx context.Context, r *roster.Record) {
	pause := rand.N(time.Duration(s.Roster.Gossiping()+1) * firstCheckSpread)
	if s.Clock.Overloaded.Load() {
		pause += s.Clock.ProbeGrace() // the instance may have refuted the report in a packet that is not processed yet
	}
	for await.Sleep(ctx, pause) {
		select {
		case s.slots <- struct{}{}:
		case <-ctx.Done():
			return
		}
		running := s.check(ctx, r)
		<-s.slots
		s.applyCheck(ctx, r, running)
		if running && rand.Int64N(s.Roster.Gossiping()+1) < exchangesPerCheck {
			s.RequestExchange(r) // the exchange makes the instance refute the failure report
		}
		pause = pace.Jitter(max(2*s.Clock.Probe, time.Duration(s.Roster.Gossiping())*checkSpread))
	}
}

// check performs one liveness check. The first probe has a short timeout and uses no relay, so that crashes are
// detected quickly.
//
// If that probe fails although data from the member arrived recently, the member's uplink may just be congested. The
// member then gets a second probe with a longer timeout, which may use a relay, and further probes while its gossip
// keeps arriving. A refused connection does not end the check, because a firewall may have caused it. Received data
// alone does not prove liveness, because it can stay in the kernel's buffers long after the sender has died.
func (s *Source) check(ctx context.Context, r *roster.Record) bool {
	suspected := time.Now().Add(-s.Clock.Suspicion)
	if s.IsRunning(ctx, r, s.timeout()) {
		return true
	}
	member := s.Roster.Record(r.Key)
	if ctx.Err() != nil || !member.Alive() {
		return false
	}
	hasGossiped := func() bool { return s.Prober.LastPacket(member).After(suspected) }
	isHeard := hasGossiped() || s.Prober.HasHeard(member, time.Since(suspected))
	for probes := 0; isHeard && probes < maxExtendedProbes && ctx.Err() == nil; probes++ {
		s.Asked.Add(1)
		if s.Prober.PingAnyPath(ctx, member, s.Clock.Stream) == nil {
			return true
		}
		suspected = time.Now().Add(-s.Clock.Suspicion)
		isHeard = hasGossiped()
	}
	return false
}

func (s *Source) timeout() time.Duration {
	switch {
	case s.Clock.Overloaded.Load():
		return s.LongTimeout + 4*s.Clock.ProbeGrace()
	case s.Roster.Self().Signed():
		return s.LongTimeout // allow more time, because only this check stops a forged failure report
	default:
		return s.Clock.Query
	}
}

// IsRunning reports whether the instance is running. It probes until the result is certain or the timeout expires.
//
// Probes of an instance that is not listed as alive are rate-limited, because its record could direct them at a third
// party's address.
func (s *Source) IsRunning(ctx context.Context, r *roster.Record, timeout time.Duration) bool {
	rate := pace.Rate{Every: s.Clock.Query / 4, Burst: 8}
	deadline := time.Now().Add(timeout)
	for {
		if s.Roster.Record(r.Key).Alive() || s.Limiter.Allow("check "+r.Name, rate) {
			s.Asked.Add(1)
			if known := s.Roster.Record(r.Key); known != nil && known.Stamp >= r.Stamp {
				r = known // use the latest record, whose address may have changed
			}
			err := s.Prober.PingDirect(ctx, r, time.Until(deadline))
			if err == nil || err == mlnet.ErrOtherInstance || sockerr.Refused(err) {
				// The result is definitive. A timeout or any other error may be transient, and is retried.
				return err == nil
			}
		}
		if time.Until(deadline) < rate.Every || !await.Sleep(ctx, rate.Every) {
			return false
		}
	}
}

// applyCheck applies the result of a check. Checks continue only for an instance that is listed as alive although
// memberlist considers it dead.
func (s *Source) applyCheck(ctx context.Context, r *roster.Record, running bool) {
	s.Roster.Lock()
	defer s.Roster.Unlock()
	switch {
	case ctx.Err() != nil:
		return // the checks were stopped in the meantime
	case !running || s.Roster.IsReplacedLocked(r):
		s.Roster.FailLocked(r.Key)
	case !s.Table.Get(r.Key).Alive() && !s.Table.HasLeft(r.Key) && s.Table.MayList(r.Name):
		s.stopLocked(r) // the candidate becomes a member, so restart its checks under the other checkKey
		s.Roster.ApplyLocked(r.With(roster.Alive))
		s.checkOrFailLocked(r.Key)
	}
	if !s.Table.Get(r.Key).Alive() || s.Table.MemberlistHolds(r.Key) {
		// The instance has failed, or memberlist is probing it again.
		s.stopLocked(r)
	}
}
