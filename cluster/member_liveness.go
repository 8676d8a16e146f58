package cluster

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

// memberlist's verdict that an instance is dead may come from a peer that was cut off or stalled, or follow a lost
// refutation. A holder of the gossip key can also forge one. A verdict therefore only starts liveness checks: probes
// over a stream, whose handshake proves the peer's name if there are certificates. An instance that memberlist does
// not hold is a member for as long as it passes them.
//
//	memberlist gives up a live instance (NotifyLeave)        checks start; no event unless one fails
//	a signed record of a failed or unknown one (mergeRecord) checks start; EventJoined when the first passes
//	a check passes                                           a few members exchange states with it; it sees the verdict and refutes
//	a check fails                                            checks end; EventFailed if it was alive; rejoin dials it
//	memberlist holds the instance alive again (NotifyJoin)   checks end; EventJoined if it had failed

const (
	// maxChecks limits the concurrent checks. Further instances wait, and stay listed as alive.
	maxChecks = 128

	// exchangesPerCheck is how many members, on average, exchange states with an instance that has passed a check.
	exchangesPerCheck = 3

	// maxExtendedProbes limits how long a member stays listed that can send but not receive.
	maxExtendedProbes = 3

	// All members check an instance at about the same time. These pauses, per member, spread their handshakes.
	firstCheckSpread = time.Millisecond
	checkSpread      = 10 * time.Millisecond
)

// liveness confirms memberlist's failure reports with direct probes before the node lists a member as failed. It costs
// a little detection time, and prevents false failures caused by a stalled or dishonest third node.
type liveness struct {
	node   *Node
	checks map[checkKey]activeCheck // guarded by Node.mu
	slots  chan struct{}            // a token for each probe under way
}

func newLiveness(n *Node) *liveness {
	return &liveness{node: n, checks: make(map[checkKey]activeCheck), slots: make(chan struct{}, maxChecks)}
}

// activeCheck is an instance that gets liveness checks.
type activeCheck struct {
	*roster.Record
	stop context.CancelFunc
}

// checkKey gives a name two checks: for its live instance, and for a candidate. That is a failed or unknown
// instance whose signed record has arrived, which may be a replay.
type checkKey struct {
	name        string
	listedAlive bool
}

// startLocked reports whether the instance gets liveness checks from now on. Only the newest instance of a name does,
// so a restart causes none. Node.mu is held.
func (l *liveness) startLocked(r *roster.Record) bool {
	n := l.node
	if r.Observer || n.isReplacedLocked(r) || n.presence.isVouchedForLocked(r) {
		return false
	}
	key := checkKey{r.Name, n.table.Get(r.Key).Alive()}
	other, busy := l.checks[key]
	switch {
	case !busy:
		// No other instance of the name is being checked under this key.
	case !r.Supersedes(other.Record):
		// This instance is being checked already, or a newer one is.
		return other.Key == r.Key
	default:
		// The checks pass from an older instance to this one.
		other.stop()
		if other.Key != r.Key {
			n.markFailedLocked(other.Key)
		}
	}
	ctx, stop := context.WithCancel(n.ctx)
	l.checks[key] = activeCheck{r, stop}
	return n.spawn(func() { l.run(ctx, r) })
}

// checkOrFailLocked starts the liveness checks of a live peer that memberlist does not hold, or else fails it.
// Node.mu is held.
func (l *liveness) checkOrFailLocked(key string) {
	n := l.node
	r := n.table.Get(key)
	if !r.Alive() || key == n.key || n.presence.isVouchedForLocked(r) || n.table.MemberlistHolds(key) {
		return
	}
	if !l.startLocked(r) {
		n.markFailedLocked(key)
	}
}

// hasCapacityLocked reports whether a further candidate may get checks. Node.mu is held.
func (l *liveness) hasCapacityLocked() bool { return len(l.checks) < l.node.settings.MaxMembers }

// stopLocked ends the liveness checks of an instance, if it gets any. Node.mu is held.
func (l *liveness) stopLocked(r *roster.Record) {
	for _, key := range []checkKey{{r.Name, true}, {r.Name, false}} {
		if c, ok := l.checks[key]; ok && c.Key == r.Key {
			c.stop()
			delete(l.checks, key)
		}
	}
}

// run checks an instance until stopLocked ends ctx.
func (l *liveness) run(ctx context.Context, r *roster.Record) {
	n := l.node
	pause := rand.N(time.Duration(n.view.gossiping()+1) * firstCheckSpread)
	if n.timing.isOverloaded() {
		pause += n.timing.probeGrace() // the refutation may be waiting in this node's queues
	}
	for await.Sleep(ctx, pause) {
		select {
		case l.slots <- struct{}{}:
		case <-ctx.Done():
			return
		}
		running := l.check(ctx, r)
		<-l.slots
		l.applyCheck(ctx, r, running)
		if running && rand.Int64N(n.view.gossiping()+1) < exchangesPerCheck {
			n.joiner.requestExchange(n.dialer.Addr(r)) // the exchange makes the instance refute the verdict
		}
		pause = pace.Jitter(max(2*n.settings.probeInterval(), time.Duration(n.view.gossiping())*checkSpread))
	}
}

// check makes one liveness check. Its probe is short and takes no relay, so that a crash is soon known.
//
// A member whose messages or gossip have arrived during the suspicion gets a second, patient probe, by the way that
// messages take, and further ones while its gossip keeps arriving. Its uplink may be so full that it loses most packets.
// A refusal may be a firewall's, so it counts as silence.
// The bytes alone prove nothing, since a slow reader finds them in the kernel long after their sender has died.
func (l *liveness) check(ctx context.Context, r *roster.Record) bool {
	n := l.node
	suspected := time.Now().Add(-n.settings.shortestSuspicion())
	if l.isRunning(ctx, r, l.timeout()) {
		return true
	}
	member := n.record(r.Key)
	if ctx.Err() != nil || !member.Alive() {
		return false
	}
	hasGossiped := func() bool { return n.transport.LastPacket(n.dialer.PacketAddr(member)).After(suspected) }
	isHeard := hasGossiped() || n.dialer.hasHeard(member, time.Since(suspected))
	for probes := 0; isHeard && probes < maxExtendedProbes && ctx.Err() == nil; probes++ {
		n.count(&n.stats.Asked)
		if n.transport.Ping(ctx, n.dialer.anyPath(member), member.Addr, member.Name, member.Key, n.settings.streamTimeout()) == nil {
			return true
		}
		suspected = time.Now().Add(-n.settings.shortestSuspicion())
		isHeard = hasGossiped()
	}
	return false
}

func (l *liveness) timeout() time.Duration {
	n := l.node
	p := n.settings.profile
	switch {
	case n.timing.isOverloaded():
		return p.retryDial + 4*n.timing.probeGrace()
	case n.identity != nil:
		return p.retryDial // against a forged verdict, the check is the only evidence
	default:
		return p.queryTimeout
	}
}

// isRunning reports whether the instance runs. It probes until the result is certain or the timeout has passed.
//
// An instance chooses the address it announces, which could be a third party's. So unlisted instances have a rate limit.
func (l *liveness) isRunning(ctx context.Context, r *roster.Record, timeout time.Duration) bool {
	n := l.node
	rate := pace.Rate{Every: n.settings.profile.queryTimeout / 4, Burst: 8}
	deadline := time.Now().Add(timeout)
	for {
		if n.record(r.Key).Alive() || n.limiter.Allow("check "+r.Name, rate) {
			n.count(&n.stats.Asked)
			if known := n.record(r.Key); known != nil && known.Stamp >= r.Stamp {
				r = known // it may have moved
			}
			err := n.transport.Ping(ctx, n.dialer.directPath(r), r.Addr, r.Name, r.Key, time.Until(deadline))
			if err == nil || err == mlnet.ErrOtherInstance || sockerr.Refused(err) {
				// A certain result. Silence or another error may be a passing fault, and is retried.
				return err == nil
			}
		}
		if time.Until(deadline) < rate.Every || !await.Sleep(ctx, rate.Every) {
			return false
		}
	}
}

// applyCheck applies the result of a check. A live member that has passed needs no change.
// The checks go on only while they keep the instance a member.
func (l *liveness) applyCheck(ctx context.Context, r *roster.Record, running bool) {
	n := l.node
	n.mu.Lock()
	defer n.mu.Unlock()
	switch {
	case ctx.Err() != nil:
		return // stopped meanwhile
	case !running || n.isReplacedLocked(r):
		n.markFailedLocked(r.Key)
	case !n.table.Get(r.Key).Alive() && !n.table.HasLeft(r.Key) && n.table.MayList(r.Name):
		l.stopLocked(r) // a candidate becomes a member, and its checks restart under that checkKey
		n.applyLocked(r.With(roster.Alive))
		l.checkOrFailLocked(r.Key)
	}
	if !n.table.Get(r.Key).Alive() || n.table.MemberlistHolds(r.Key) {
		// The instance has failed, or memberlist probes it again.
		l.stopLocked(r)
	}
}
