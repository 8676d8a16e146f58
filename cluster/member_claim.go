package cluster

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/mlnet"
	"github.com/parley-mesh/parley/cluster/internal/roster"
	"github.com/parley-mesh/parley/cluster/internal/wire"
	"github.com/parley-mesh/parley/internal/net/sockerr"
)

// All nodes send to the live instance with the highest epoch, so a second node with a name would replace the first as
// soon as it is announced. A newcomer, which is a node that has met no peer since it started, must therefore claim its
// name in the query that precedes a join. The peer probes the name's holder, because a newcomer has no route to a leaf
// or through a relay. If the holder answers, the newcomer stops. member_conflict.go handles a duplicate that gets past
// the claim.

// claimTime is how long a holder has to answer. It tolerates one lost SYN, and delays the restart of a node whose
// previous instance is frozen or unreachable.
const claimTime = 2 * time.Second

func (c *conflicts) isNewcomer() bool { return !c.roster.HasMetPeer() && !c.settings.Observer }

// ReleaseName lets a newcomer take the name while this node is still shutting down.
func (a nodeAPI) ReleaseName() { a.conflicts.isReleased.Store(true) }

// answerClaim returns the address of the running node that has the asker's name, or else whether the asker
// replaces a node that the cluster knows.
func (c *conflicts) answerClaim(q wire.Query, isJoining bool) (holderAddr netip.AddrPort, wasFreed bool) {
	asker := &roster.Record{Instance: q.Instance, Epoch: q.Epoch}
	if q.Asker == c.name && c.isNewcomer() && isJoining && c.roster.Self().Supersedes(asker) {
		// Two newcomers that dial each other must not both stop. The asker started first, and will tell this node to.
		return netip.AddrPort{}, false
	}
	holder := c.findHolder(c.ctx, q.Asker, q.Instance)
	if holder == nil {
		// A node that is only presumed to have failed may be running in a cluster that this node has yet to find.
		known := c.roster.Current(q.Asker)
		return netip.AddrPort{}, known != nil && !known.Presumed && known.Instance != q.Instance
	}
	c.quiet.Warn("refused a node whose name belongs to a running node", "peer", holder.Name, "addr", holder.Addr.String())
	return holder.Addr, false
}

// findHolder returns the listed instance of name if it is not the given one, answers a probe, and is not shutting down.
func (c *conflicts) findHolder(ctx context.Context, name string, instance uint64) *roster.Record {
	r := c.roster.Current(name)
	if !r.Alive() || r.Instance == instance {
		return nil
	}
	if r.Key == c.key && c.isReleased.Load() || r.Key != c.key && (!c.answers(ctx, r) || c.hasReleased(ctx, r)) {
		return nil
	}
	return r
}

// answerTime returns how long r has to answer on a new connection.
func (c *conflicts) answerTime(r *roster.Record) time.Duration {
	trip, _ := c.transport.RoundTrip(r.Key)
	c.roster.RLock()
	if conns := c.dialer.conns.RoutesLocked(r.Key); r.Leaf && len(conns) > 0 {
		trip = conns[0].RoundTrip()
	}
	c.roster.RUnlock()
	const trips = 6 // a leaf's callback, TLS and the probe, with one to spare
	return max(claimTime, trips*trip)
}

func (c *conflicts) answers(ctx context.Context, r *roster.Record) bool {
	timeout := c.answerTime(r)
	// The caller's timeout must not make a holder look dead, or cut short the question that follows.
	mlnet.ExtendDeadline(ctx, 2*timeout)
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	return c.dialer.PingAnyPath(ctx, r, timeout) == nil
}

// hasReleased asks a running instance whether it is shutting down, which its record shows only at the very end.
func (c *conflicts) hasReleased(ctx context.Context, r *roster.Record) bool {
	outcome, err := c.askInstance(ctx, c.dialer.anyPath(r), r, wire.Rival{}, c.answerTime(r))
	return outcome == wire.Leaving || sockerr.Refused(err)
}

// isDraining reports whether a replaced instance is still finishing its work, which delays its goodbye.
// A replacement interrupts all calls at once, so concurrent callers share one answer.
func (c *conflicts) isDraining(ctx context.Context, r *roster.Record) bool {
	timeout := c.answerTime(r)
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	release, err := c.drainChecks.Acquire(ctx, r.Key, 1)
	if err != nil {
		return err == errDraining
	}
	if outcome, _ := c.askInstance(ctx, c.dialer.anyPath(r), r, wire.Rival{}, timeout); outcome == wire.Leaving {
		err = errDraining
	}
	release(err)
	return err == errDraining
}

var errDraining = errors.New("the instance is shutting down")

// askInstance sends r a check of its own key, and returns the outcome.
func (c *conflicts) askInstance(ctx context.Context, via mlnet.DialFunc, r *roster.Record, as wire.Rival, timeout time.Duration) (outcome byte, err error) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	conn, _, err := c.dialer.openControl(ctx, via, r.Addr, func() {})
	if err != nil {
		return 0, err
	}
	defer conn.Close()
	defer context.AfterFunc(ctx, conn.Close)()
	checked, err := c.dialer.sendCheck(ctx, conn, r.Addr, wire.Check{Key: r.Key, Rival: as}.Append(nil))
	return checked.Outcome, err
}

// yieldIfRunning stops this newcomer if the holder that a peer has reported is running. The peer was not asked, so its
// word is not enough.
func (c *conflicts) yieldIfRunning(holder wire.ViewMember) {
	if !c.isNewcomer() || holder.Name != c.name || holder.ID == c.instance {
		return
	}
	if c.transport.Ping(c.ctx, nil, holder.Addr, c.name, roster.Key(c.name, holder.ID), claimTime) == nil {
		_ = c.yieldTo(holder.Addr)
	}
}

// yieldTo stops this node because the node at holder has its name, and returns the reason. It does not stop a node that
// another peer has admitted in the meantime, because the holder may already be stopping in its favor.
func (c *conflicts) yieldTo(holder netip.AddrPort) error {
	if !c.isNewcomer() {
		return fmt.Errorf("another running node, at %v, has this node's name", holder)
	}
	err := c.yield(holder)
	c.transport.Hidden.Store(true) // no peer may discover this node while it stops
	return err
}
