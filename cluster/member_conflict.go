package cluster

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync/atomic"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/liveness"
	"github.com/parley-mesh/parley/cluster/internal/part"
	"github.com/parley-mesh/parley/cluster/internal/roster"
	"github.com/parley-mesh/parley/cluster/internal/self"
	"github.com/parley-mesh/parley/cluster/internal/wire"
	"github.com/parley-mesh/parley/internal/auth/charter"
	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
)

// conflicts resolves name conflicts, in which the cluster lists another instance (run of a node) under this node's
// name.
//
// Such an instance may be a duplicate that is running by mistake, in which case one of the two must stop
// (member_rival.go). It may also be an earlier instance of this node whose crash has not been detected yet. Gossip
// cannot distinguish the two, so a liveness check decides. member_claim.go refuses most duplicates earlier.
type conflicts struct {
	*core
	events    *events
	dialer    *dialer
	publisher *self.Publisher
	liveness  *liveness.Source

	surrenders  roster.Feed[struct{}]        // this node has been stopped, and must be torn down; no lock is held
	isReleased  atomic.Bool                  // this node is shutting down, so a newcomer may take its name
	drainChecks await.KeyedSemaphore[string] // the instances that isDraining is asking

	started  time.Time
	reported atomic.Uint64 // the instance of the latest conflict event
	// isSuccessor is set if the cluster knew this node's name, and had no running node with it, when this node joined.
	isSuccessor atomic.Bool
	// replaced is the set of instances from which this node has taken the name. It is never pruned, because a frozen
	// instance may return at any time. The roster's lock guards the field.
	replaced map[uint64]bool

	resolving chan struct{}     // a lock for the fields below, held during checks
	resolved  map[string]uint64 // the epoch that each instance had when it was checked
	raises    map[string]int    // how often this node has raised its epoch above each instance's
}

func newConflicts(c *core, e *events, d *dialer, p *self.Publisher, l *liveness.Source) *conflicts {
	return &conflicts{
		core: c, events: e, dialer: d, publisher: p, liveness: l,
		started: time.Now(), replaced: make(map[uint64]bool),
		resolving: make(chan struct{}, 1), resolved: make(map[string]uint64), raises: make(map[string]int),
	}
}

// maxRaises limits how many times a node raises its epoch above one instance's. Otherwise, two nodes that cannot reach
// each other would outbid each other forever.
const maxRaises = 8

func (c *conflicts) watch() {
	for !c.stopping() {
		seen := c.roster.NextRival()
		_ = c.resolveAll(c.ctx)
		select {
		case <-seen:
		case <-c.ctx.Done():
		}
	}
}

// resolveAll checks each new instance of this node's name. If this node has stopped, it returns the reason.
func (c *conflicts) resolveAll(ctx context.Context) error {
	select {
	case c.resolving <- struct{}{}:
		defer func() { <-c.resolving }()
	case <-ctx.Done():
		return context.Cause(ctx)
	}
	maps.DeleteFunc(c.resolved, func(key string, _ uint64) bool { return !c.roster.Record(key).Alive() })
	for _, other := range c.roster.Rivals() {
		if epoch, ok := c.resolved[other.Key]; ok && epoch == other.Epoch || c.stopping() || c.isReleased.Load() {
			continue // a node that is shutting down does not contest its name, and may finish its work
		}
		timeout := c.settings.profile.retryDial
		if other.Supersedes(c.roster.Self()) {
			// The other instance loses its name if it does not respond in time, so allow for a slow response.
			timeout = c.settings.profile.dial
		}
		outcome := c.askRival(ctx, other, timeout)
		if ctx.Err() != nil {
			return context.Cause(ctx) // the watch goroutine will repeat the check
		}
		c.resolved[other.Key] = other.Epoch
		if reason := c.resolve(other, outcome); reason != nil {
			advice := c.advice()
			if c.identity != nil {
				advice += ". Then restart the original if it has stopped"
			}
			c.surrender(other.Addr, fmt.Errorf("cluster: %w: %s now belongs to the node at %v (epoch %d), not to this node at %s (epoch %d, %v); %s",
				ErrNameTaken, c.name, other.Addr, other.Epoch, c.address(), c.roster.Self().Epoch, reason, advice))
		}
	}
	return context.Cause(c.ctx)
}

// advice explains how to resolve a conflict with a running node. Both nodes log the advice, because neither can tell
// which of them is the original.
func (c *conflicts) advice() string {
	if c.identity == nil {
		return "rename one of the two nodes"
	}
	files := c.identity.Dir()
	if c.settings.DataDir != "" {
		files += " and " + c.settings.DataDir
	}
	holder := friend.Of(c.identity).Charter
	if cert := holder.NodeCert(); cert != nil {
		if grant, _ := holder.State().GrantOf(cert.Serial()); charter.IsPattern(grant.Name) {
			return fmt.Sprintf("this name comes from the invitation for %s, so two machines have the same host name, or a disk was cloned. "+
				`On the newer machine, stop the node, delete its identity and data (on this machine: %s), and join again with that invitation and "--name NEW-NAME", `+
				"an unused name that matches the pattern", grant.Name, files)
		}
	}
	newIdentity := `give it the identity from "parley ca issue NEW-NAME"`
	if len(holder.State().Issuers()) > 0 {
		newIdentity = `join it with the invitation from "parley ca invite NEW-NAME"`
	}
	return fmt.Sprintf("both nodes have a certificate for this name, which happens when a disk is cloned or an identity is copied. "+
		"On the copy, stop the node, delete its identity and data (on this machine: %s), and %s", files, newIdentity)
}

// resolve acts on the outcome of askRival. It returns the reason why this node has lost its name to other, or nil.
func (c *conflicts) resolve(other *roster.Record, outcome byte) error {
	outranked := other.Supersedes(c.roster.Self())
	running := outcome == wire.Connected || outcome == wire.Older
	if !(running && outranked) && !c.keepsName(other, outcome == wire.Older) {
		return nil // this node is stopping
	}
	addr := other.Addr.String()
	if running || outcome == wire.Yielded {
		c.report(other)
	} else if outcome == wire.NoAnswer {
		c.roster.Lock()
		c.roster.FailLocked(other.Key)
		c.liveness.DeclareLeftAfter(other.Key, part.SpreadIntervals) // gossip the departure, so that members need not detect the crash
		c.roster.Unlock()
	}
	switch {
	case running && outranked:
		return errors.New("the other node is running")
	case running: // the other node will stop
	case !outranked && outcome != wire.NoAnswer:
		c.log.Info("took over the name from an earlier instance that is shutting down", "addr", addr, "epoch", other.Epoch)
	case !outranked:
		// This is an ordinary restart after a crash.
		c.log.Info("took over the name from an earlier instance that does not respond", "addr", addr, "epoch", other.Epoch)
	case c.raises[other.Key] == maxRaises, other.Epoch == self.MaxEpoch:
		// The other node is probably running where this one cannot reach it, and is also raising its epoch.
		return errors.New("the other node does not respond, but members list it as alive")
	default:
		c.raises[other.Key]++
		c.log.Warn("raised the epoch above that of a stopping, stopped or unresponsive instance with this name, which was a duplicate or whose clock was ahead",
			"addr", addr, "epoch", other.Epoch+1)
		return c.raiseEpoch(other.Epoch)
	}
	return nil
}

func (c *conflicts) raiseEpoch(over uint64) error {
	epoch, err := self.NextEpoch(c.settings.DataDir, over+1, c.log)
	if err != nil {
		// Continue anyway, because the stored epoch matters only to the next instance.
		c.log.Warn("cannot store the raised epoch", "epoch", over+1, "err", err)
		epoch = over + 1
	}
	return c.publisher.Update("raise the epoch", func() error {
		return c.publisher.SetLocked(func(md *wirefmt.Metadata) { md.Epoch = epoch })
	})
}

func (c *conflicts) outranked() bool {
	return slices.ContainsFunc(c.roster.Rivals(), func(r *roster.Record) bool { return r.Supersedes(c.roster.Self()) })
}

// retireEarlierInstances declares this node's earlier instances as left, before this node leaves. Otherwise, an earlier
// instance that is still listed as alive would own the name again until its failure is detected.
func (c *conflicts) retireEarlierInstances(ctx context.Context) {
	// If another instance outranks this node, it has taken over the name and must not be declared as left.
	if earlier := c.roster.Rivals(); len(earlier) > 0 && !c.outranked() {
		for _, r := range earlier {
			c.liveness.DeclareLeft(r.Key)
		}
		await.Sleep(ctx, part.SpreadIntervals*c.clock.Gossip)
	}
}
