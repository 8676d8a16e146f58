package cluster

import (
	"context"
	"fmt"
	"net/netip"
	"slices"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/mlnet"
	"github.com/parley-mesh/parley/cluster/internal/roster"
	"github.com/parley-mesh/parley/cluster/internal/wire"
)

// Of two running instances with one name, the one that has run longer stays, unless the other took the name while its
// holder was down or did not answer. Uptimes are compared instead of epochs, because a duplicate's clock may be behind.
//
// Either instance may ask the other, but only the higher-ranked one decides, and it never changes its decision. The
// lower-ranked one stops unless it hears that the other is stopping. Exactly one therefore remains, even with a node at
// commit 7218594, all of whose answers count as wire.Connected.

// askRival returns wire.NoAnswer if other is not running, and otherwise the outcome that it reports.
func (c *conflicts) askRival(ctx context.Context, other *roster.Record, timeout time.Duration) (outcome byte) {
	if !other.Alive() || !other.Leaf && c.isSelf(other.Addr) || !c.liveness.IsRunning(ctx, other, timeout) {
		return wire.NoAnswer
	}
	self := wire.Rival{Instance: c.instance, Epoch: c.roster.Self().Epoch, Uptime: time.Since(c.started), Addr: c.address()}
	outcome, err := c.askInstance(ctx, c.dialer.directPath(other), other, self, c.settings.profile.dial)
	switch {
	case err != nil && !isRefusal(err):
		return wire.NoAnswer
	case outcome == wire.Older, outcome == wire.Leaving, outcome == wire.Yielded:
		return outcome
	}
	return wire.Connected
}

// answerCheck returns the outcome of a check of this node's own key. rival is zero unless askRival sent the check.
func (c *conflicts) answerCheck(stream *mlnet.ControlStream, rival wire.Rival) (outcome byte) {
	isRival := rival.Instance != 0
	if isRival && c.identity != nil {
		peer, err := c.identity.Peer(stream.TLS)
		isRival = err == nil && peer.Name == c.name
	}
	other := &roster.Record{Name: c.name, Instance: rival.Instance, Epoch: rival.Epoch, Addr: rival.Addr, Status: roster.Alive}
	outranked, uptime := other.Supersedes(c.roster.Self()), time.Since(c.started)
	switch {
	case c.isReleased.Load(), c.stopping():
		return wire.Leaving
	case !isRival:
		return wire.Connected
	case !outranked && !c.keepsName(other, rival.Uptime > uptime):
		return wire.Yielded
	}
	c.report(other)
	if outranked && uptime > rival.Uptime {
		return wire.Older
	}
	return wire.Connected
}

// report emits the event and logs the warning about a running rival, unless it has just done so.
func (c *conflicts) report(other *roster.Record) {
	if c.reported.Swap(other.Instance) == other.Instance {
		return
	}
	c.count(&c.stats.Conflicts)
	c.roster.Lock()
	c.events.emitLocked(EventConflict, other)
	c.roster.Unlock()
	c.log.Warn("another running node has this node's name, so one of the two will stop", "addr", other.Addr.String(), "epoch", other.Epoch, "advice", c.advice())
}

// keepsName decides whether this node keeps its name against other, and stops this node if it does not.
func (c *conflicts) keepsName(other *roster.Record, isOtherOlder bool) bool {
	c.roster.Lock()
	yields := isOtherOlder && !c.hasReplacedLocked(other) && !c.isReleased.Swap(true)
	keeps := !c.isReleased.Load()
	if keeps {
		c.replaced[other.Instance] = true
	}
	c.roster.Unlock()
	if yields {
		_ = c.yield(other.Addr)
	}
	return keeps
}

func (c *conflicts) hasReplacedLocked(r *roster.Record) bool {
	return c.isSuccessor.Load() || c.replaced[r.Instance]
}

// isContested reports whether this node may yet have to stop for another instance.
func (c *conflicts) isContested() bool {
	others := c.roster.Rivals()
	c.roster.RLock()
	defer c.roster.RUnlock()
	return slices.ContainsFunc(others, func(r *roster.Record) bool { return !c.hasReplacedLocked(r) || r.Supersedes(c.roster.SelfLocked()) })
}

// yield stops this node in favor of the running node at holder, and returns the reason.
func (c *conflicts) yield(holder netip.AddrPort) error {
	err := fmt.Errorf("cluster: %w: %s belongs to the running node at %v, so this node at %s cannot use the name; "+
		"to replace that node, stop it first; otherwise, %s", ErrNameTaken, c.name, holder, c.address(), c.advice())
	c.surrender(holder, err)
	return err
}

// surrender stops the node because the node at holder owns its name.
func (c *conflicts) surrender(holder netip.AddrPort, cause error) {
	if c.stop(cause) {
		c.log.Error("stopping, because another node has this node's name", "addr", holder.String()) // Node.Err has the details
		c.surrenders.Publish(struct{}{})
	}
}
