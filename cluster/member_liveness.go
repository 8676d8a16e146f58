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

// memberlist's report that an instance is dead can be wrong. It may come from a partitioned or stalled peer, a
// refutation may have been lost, or someone with the gossip key may have forged it. Such a report therefore only starts
// liveness checks. A check is a probe over a stream, whose handshake authenticates the peer if the cluster uses
// certificates. The instance remains a member for as long as it passes the checks.
//
// The checks work as follows:
//   - They start when memberlist declares a live instance dead (NotifyLeave). No event is emitted unless one fails.
//   - They also start when the signed record of a failed or unknown instance arrives (mergeRecord). The first
//     successful check emits EventJoined.
//   - After a successful check, a few members exchange state with the instance, so that it sees the report and
//     refutes it.
//   - After a failed check, the checks stop and the rejoin loop dials the instance. EventFailed is emitted if the
//     instance was alive.
//   - When memberlist considers the instance alive again (NotifyJoin), the checks stop. EventJoined is emitted if
//     the instance had failed.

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

// liveness confirms memberlist's failure reports with direct probes before the node lists a member as failed. It costs
// a little detection time, and prevents false failures caused by a stalled or dishonest third node.
type liveness struct {
	node   *Node
	checks map[checkKey]activeCheck // guarded by Node.mu
	slots  chan struct{}            // semaphore for the probes in progress
}

func newLiveness(n *Node) *liveness {
	return &liveness{node: n, checks: make(map[checkKey]activeCheck), slots: make(chan struct{}, maxChecks)}
}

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

// startLocked starts liveness checks of r, and reports whether they are running. It does not check an instance that a
// newer one has replaced, for example after a restart. Node.mu is held.
func (l *liveness) startLocked(r *roster.Record) bool {
	n := l.node
	if r.Observer || n.isReplacedLocked(r) || n.presence.reliesOnHomesLocked(r) {
		return false
	}
	key := checkKey{r.Name, n.table.Get(r.Key).Alive()}
	other, busy := l.checks[key]
	switch {
	case !busy:
	case !r.Supersedes(other.Record):
		// This instance is being checked already, or a newer one is.
		return other.Key == r.Key
	default:
		other.stop()
		if other.Key != r.Key {
			n.markFailedLocked(other.Key)
		}
	}
	ctx, stop := context.WithCancel(n.ctx)
	l.checks[key] = activeCheck{r, stop}
	return n.spawn(func() { l.run(ctx, r) })
}

// checkOrFailLocked starts liveness checks of a live peer that memberlist does not consider alive. If the peer cannot
// be checked, it is marked as failed. Node.mu is held.
func (l *liveness) checkOrFailLocked(key string) {
	n := l.node
	r := n.table.Get(key)
	if !r.Alive() || key == n.key || n.presence.reliesOnHomesLocked(r) || n.table.MemberlistHolds(key) {
		return
	}
	if !l.startLocked(r) {
		n.markFailedLocked(key)
	}
}

// hasCapacityLocked reports whether another candidate can be checked. Node.mu is held.
func (l *liveness) hasCapacityLocked() bool { return len(l.checks) < l.node.settings.MaxMembers }

// Node.mu is held.
func (l *liveness) stopLocked(r *roster.Record) {
	for _, key := range []checkKey{{r.Name, true}, {r.Name, false}} {
		if c, ok := l.checks[key]; ok && c.Key == r.Key {
			c.stop()
			delete(l.checks, key)
		}
	}
}

// run checks an instance repeatedly until stopLocked cancels ctx.
func (l *liveness) run(ctx context.Context, r *roster.Record) {
	n := l.node
	pause := rand.N(time.Duration(n.view.gossiping()+1) * firstCheckSpread)
	if n.timing.isOverloaded() {
		pause += n.timing.probeGrace() // the instance may have refuted the report in a packet that is not processed yet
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
			n.joiner.requestExchange(n.dialer.Addr(r)) // the exchange makes the instance refute the failure report
		}
		pause = pace.Jitter(max(2*n.settings.probeInterval(), time.Duration(n.view.gossiping())*checkSpread))
	}
}

// check performs one liveness check. The first probe has a short timeout and uses no relay, so that crashes are
// detected quickly.
//
// If that probe fails although data from the member arrived recently, the member's uplink may just be congested. The
// member then gets a second probe with a longer timeout, which may use a relay, and further probes while its gossip
// keeps arriving. A refused connection does not end the check, because a firewall may have caused it. Received data
// alone does not prove liveness, because it can stay in the kernel's buffers long after the sender has died.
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
		return p.retryDial // allow more time, because only this check stops a forged failure report
	default:
		return p.queryTimeout
	}
}

// isRunning reports whether the instance is running. It probes until the result is certain or the timeout expires.
//
// Probes of an instance that is not listed as alive are rate-limited, because its record could direct them at a third
// party's address.
func (l *liveness) isRunning(ctx context.Context, r *roster.Record, timeout time.Duration) bool {
	n := l.node
	rate := pace.Rate{Every: n.settings.profile.queryTimeout / 4, Burst: 8}
	deadline := time.Now().Add(timeout)
	for {
		if n.record(r.Key).Alive() || n.limiter.Allow("check "+r.Name, rate) {
			n.count(&n.stats.Asked)
			if known := n.record(r.Key); known != nil && known.Stamp >= r.Stamp {
				r = known // use the latest record, whose address may have changed
			}
			err := n.transport.Ping(ctx, n.dialer.directPath(r), r.Addr, r.Name, r.Key, time.Until(deadline))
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
func (l *liveness) applyCheck(ctx context.Context, r *roster.Record, running bool) {
	n := l.node
	n.mu.Lock()
	defer n.mu.Unlock()
	switch {
	case ctx.Err() != nil:
		return // the checks were stopped in the meantime
	case !running || n.isReplacedLocked(r):
		n.markFailedLocked(r.Key)
	case !n.table.Get(r.Key).Alive() && !n.table.HasLeft(r.Key) && n.table.MayList(r.Name):
		l.stopLocked(r) // the candidate becomes a member, so restart its checks under the other checkKey
		n.applyLocked(r.With(roster.Alive))
		l.checkOrFailLocked(r.Key)
	}
	if !n.table.Get(r.Key).Alive() || n.table.MemberlistHolds(r.Key) {
		// The instance has failed, or memberlist is probing it again.
		l.stopLocked(r)
	}
}
