package cluster

import (
	"sync/atomic"

	"github.com/parley-mesh/parley/cluster/internal/roster"
	"github.com/parley-mesh/parley/internal/await"
)

// view is what readers learn about the member table without holding its lock: two counts, that it has changed, and
// the events of events.go. Node.storeLocked keeps it up to date.
type view struct {
	node       *Node
	members    atomic.Int64   // live instances that gossip
	alive      atomic.Int64   // those and the leaves
	metPeer    atomic.Bool    // another node was alive at some time
	generation atomic.Uint64  // see Node.Generation
	advanced   await.Notifier // generation has grown
	changed    await.Notifier // see Node.GroupsChanged

	subscribers map[*subscription]struct{} // guarded by Node.mu
}

func newView(n *Node) *view {
	return &view{node: n, subscribers: make(map[*subscription]struct{})}
}

// gossiping returns the number of live instances that gossip, which is at least 1.
func (v *view) gossiping() int64 { return v.members.Load() }

// living returns the number of live instances, including leaves.
func (v *view) living() int { return int(v.alive.Load()) }

// hasMetPeer reports whether another member or leaf has been alive since this node started.
func (v *view) hasMetPeer() bool { return v.metPeer.Load() }

// noteRecord follows each change of the record that a name stands for.
func (v *view) noteRecord(r *roster.Record) {
	if r.Alive() && r.Key != v.node.key {
		v.metPeer.Store(true)
	}
}

// isAlone reports whether no other instance is alive.
func (v *view) isAlone() bool { return v.alive.Load() < 2 }

// countMembersLocked updates the counts that need no lock. Node.mu is held.
func (v *view) countMembersLocked() {
	v.members.Store(int64(max(v.node.table.Gossiping(), 1)))
	wasAlone := v.isAlone()
	v.alive.Store(int64(v.node.table.Live))
	if wasAlone && !v.isAlone() && v.node.trust != nil {
		v.node.trust.MarkStale() // the first peer may be one that was revoked meanwhile
	}
}

// version returns a number that grows whenever the table changes.
func (v *view) version() uint64 { return v.generation.Load() }

// counter returns the counter behind version, for Node.Generation.
func (v *view) counter() *atomic.Uint64 { return &v.generation }

// advance makes version grow.
func (v *view) advance() {
	v.generation.Add(1)
	v.advanced.Notify()
}

// nextVersion returns a channel that is closed when version grows.
func (v *view) nextVersion() <-chan struct{} { return v.advanced.Next() }

// nextChange returns a channel that the next call of noteChange closes.
func (v *view) nextChange() <-chan struct{} { return v.changed.Next() }

// noteChange wakes the readers that wait for a change of a member, of the policy or of the Refusal.
func (v *view) noteChange() { v.changed.Notify() }
