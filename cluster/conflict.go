package cluster

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/parley-mesh/parley/cluster/internal/roster"
	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/await"
)

// conflicts tracks other instances of this node's own name.
//
// Such an instance may run by mistake; then the one of lower rank has to stop. Or it is an earlier instance of this
// node whose crash has not been detected yet. Gossip cannot tell the two apart, so a liveness check does.
type conflicts struct {
	seen    await.Bell     // rings when such an instance appears
	highest *roster.Record // of the signed records, goodbyes included, that outranked this node; guarded by Node.mu

	resolving chan struct{}     // a lock for the fields below, held during checks
	resolved  map[string]uint64 // the epoch that each instance had when it was checked
	raises    int
}

// maxRaises bounds how often a node raises its epoch. Two nodes that cannot reach each other would otherwise outbid
// each other for ever.
const maxRaises = 8

// watchConflicts calls resolveConflicts whenever an instance of this node's name appears.
func (n *Node) watchConflicts() {
	for !n.stopping() {
		seen := n.conflicts.seen.Next()
		_ = n.resolveConflicts(n.ctx)
		select {
		case <-seen:
		case <-n.ctx.Done():
		}
	}
}

// resolveConflicts checks each new instance of this node's name. It returns the cause if the node has stopped.
func (n *Node) resolveConflicts(ctx context.Context) error {
	c := &n.conflicts
	select {
	case c.resolving <- struct{}{}:
		defer func() { <-c.resolving }()
	case <-ctx.Done():
		return context.Cause(ctx)
	}
	maps.DeleteFunc(c.resolved, func(key string, _ uint64) bool { return !n.record(key).Alive() })
	for _, other := range n.otherInstances() {
		if epoch, ok := c.resolved[other.Key]; ok && epoch == other.Epoch || n.stopping() {
			continue
		}
		timeout := n.settings.profile.retryDial
		if other.Outranks(n.record(n.key)) {
			timeout = n.settings.profile.dial // if it is only slow, it would lose its name
		}
		running := other.Alive() && (other.Leaf || !n.isSelf(other.Addr)) && n.checkLiveness(ctx, other, timeout)
		if ctx.Err() != nil {
			return context.Cause(ctx) // watchConflicts will decide
		}
		c.resolved[other.Key] = other.Epoch
		if reason := n.resolveConflict(other, running); reason != nil {
			n.surrender(fmt.Errorf("cluster: %w: %s belongs to the node at %v with epoch %d, this one at %s has epoch %d (%v); give one of them another name",
				ErrNameTaken, n.name, other.Addr, other.Epoch, n.Addr(), n.Epoch(), reason))
		}
	}
	return context.Cause(n.ctx)
}

// resolveConflict acts on the result of a check. It returns why this node has to stop, or nil.
func (n *Node) resolveConflict(other *roster.Record, running bool) error {
	outranked, addr := other.Outranks(n.record(n.key)), other.Addr.String()
	n.mu.Lock()
	if running {
		n.count(&n.stats.Conflicts)
		n.view.emit(EventConflict, other)
	} else {
		n.markFailed(other.Key)
		n.declareLeftAfter(other.Key, spreadIntervals) // so that the members need not detect its crash
	}
	n.mu.Unlock()
	switch {
	case running && outranked:
		return errors.New("it runs")
	case running:
		n.log.Warn("took over the name from an older node that still runs; it will stop", "addr", addr, "epoch", other.Epoch)
	case !outranked:
		n.log.Info("took over the name from an earlier instance, which does not answer", "addr", addr, "epoch", other.Epoch)
	case n.conflicts.raises == maxRaises, other.Epoch == maxEpoch:
		return errors.New("it does not answer, but others hold it alive")
	default:
		n.conflicts.raises++
		n.log.Warn("an earlier instance under this name had a clock that was ahead, and does not answer; raised the epoch over it",
			"addr", addr, "epoch", other.Epoch+1)
		return n.raiseEpoch(other.Epoch)
	}
	return nil
}

// raiseEpoch puts this node above a stale record.
func (n *Node) raiseEpoch(over uint64) error {
	epoch, err := nextEpoch(n.settings.DataDir, over+1, n.log)
	if err != nil {
		// The file is for the next instance; it must not cost this one its name.
		n.log.Warn("the raised epoch cannot be kept", "epoch", over+1, "err", err)
		epoch = over + 1
	}
	return n.publisher.update("raise the epoch", func() error {
		return n.publisher.set(func(md *codec.Metadata) { md.Epoch = epoch })
	})
}

// otherInstances returns the other live instances of this node's name, and one for which peers reject this node
// as stale. An observer has none.
func (n *Node) otherInstances() []*roster.Record {
	n.mu.RLock()
	defer n.mu.RUnlock()
	others := slices.DeleteFunc(n.table.Instances(n.name), func(r *roster.Record) bool { return !r.Alive() || r.Key == n.key || n.settings.Observer })
	if r := n.conflicts.highest; r != nil && r.Outranks(n.table.Get(n.key)) {
		others = append(others, r)
	}
	return others
}

// outranked reports whether one of them ranks above this node.
func (n *Node) outranked() bool {
	return slices.ContainsFunc(n.otherInstances(), func(r *roster.Record) bool { return r.Outranks(n.record(n.key)) })
}
