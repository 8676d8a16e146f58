package cluster

import (
	"context"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/roster"
	"github.com/parley-mesh/parley/internal/await"
)

// EventType is the kind of an [Event].
type EventType string

const (
	// EventJoined means that the member became alive, or that it restarted, possibly at a different address.
	// After a restart, no EventFailed is reported for the replaced instance.
	EventJoined EventType = "joined"
	// EventUpdated means that a live member changed, for example its tags, services, address or homes.
	EventUpdated EventType = "updated"
	// EventLeft means that the member left gracefully. It follows EventFailed if the announcement arrives
	// late.
	EventLeft EventType = "left"
	// EventFailed means that the member stopped responding, or that its certificate is no longer valid.
	EventFailed EventType = "failed"
	// EventConflict means that Member is running under this node's name, and that both have peers. One of the two
	// stops with [ErrNameTaken].
	EventConflict EventType = "conflict"
	// EventLagged means that the reader was too slow and the oldest events were dropped.
	EventLagged EventType = "lagged"
)

// Event is a change in cluster membership; see [Node.Events].
type Event struct {
	Type   EventType
	Member Member // zero for EventLagged
	Lost   int    // for EventLagged, the number of dropped events
	Time   time.Time
}

// eventQueue limits the events queued for a slow reader. The oldest are dropped, and an EventLagged reports how many.
const eventQueue = 1024

type subscription struct {
	mu     sync.Mutex
	queued await.Notifier
	queue  []change
	lost   int
}

// change is a queued event. The record is converted to a Member only when the event is read.
type change struct {
	kind   EventType
	record *roster.Record
	time   time.Time
}

func (v *view) subscribe() (_ *subscription, unsubscribe func()) {
	n := v.node
	sub := new(subscription)
	n.mu.Lock()
	defer n.mu.Unlock()
	v.subscribers[sub] = struct{}{}
	return sub, func() {
		n.mu.Lock()
		defer n.mu.Unlock()
		delete(v.subscribers, sub)
	}
}

// Node.mu is held.
func (v *view) emitLocked(kind EventType, r *roster.Record) {
	n := v.node
	if n.ended.Load() {
		return
	}
	v.logEvent(kind, r)
	for s := range v.subscribers {
		s.mu.Lock()
		s.queue = append(s.queue, change{kind, r, time.Now()})
		if len(s.queue) > eventQueue {
			s.queue = s.queue[1:]
			s.lost++
			n.count(&n.stats.EventsDropped)
		}
		s.mu.Unlock()
		s.queued.Notify()
	}
}

func (s *subscription) next(ctx context.Context, done <-chan struct{}) (Event, bool) {
	s.mu.Lock()
	s.queued.Await(&s.mu, ctx.Done(), done, func() bool { return len(s.queue) > 0 })
	if lost := s.lost; lost > 0 || len(s.queue) == 0 {
		// Report dropped events before the queued ones. If there are neither, ctx was cancelled or the node has
		// stopped.
		s.lost = 0
		s.mu.Unlock()
		return Event{Type: EventLagged, Lost: lost, Time: time.Now()}, lost > 0
	}
	c := s.queue[0]
	s.queue[0] = change{}
	s.queue = s.queue[1:]
	s.mu.Unlock()
	return Event{Type: c.kind, Member: newMember(c.record), Time: c.time}, true
}

// logEvent logs a peer's event. Lines are rate-limited per name, since a node may restart arbitrarily often.
func (v *view) logEvent(kind EventType, r *roster.Record) {
	n := v.node
	attrs := []any{"peer", r.Name, "addr", r.Addr.String()}
	if r.Leaf { // explains to the log's reader why the address may be local, such as 127.0.0.1
		attrs = append(attrs, "leaf", true)
	}
	line := func(level slog.Level, msg string) { n.memberLog.Line(r.Name, level, msg, attrs...) }
	switch {
	case r.Key == n.key:
		// Events about this node are not logged.
	case kind == EventJoined && r.Leaf && n.settings.LeavesOnDemand && (n.isLeaf() || n.settings.Observer):
		// With LeavesOnDemand, this node lists a leaf only once it looks the leaf up. The leaf may have joined long
		// ago, so do not log a join.
		n.log.Debug("tracking a leaf", attrs...)
	case kind == EventJoined:
		line(slog.LevelInfo, "member joined")
		if r.Addr.Addr().IsLoopback() && !r.Leaf && !n.transport.Advertise.Addr().IsLoopback() {
			line(slog.LevelWarn, "member advertises a loopback address, which only its own host can reach")
		}
	case kind == EventLeft:
		line(slog.LevelInfo, "member left")
	case kind == EventFailed:
		line(slog.LevelWarn, "member failed")
	case kind == EventUpdated:
		n.log.Debug("member updated", attrs...)
	}
}

// view provides node counts, change notifications and membership events, which readers can use without holding Node.mu.
// Node.storeLocked keeps it up to date.
type view struct {
	node       *Node
	members    atomic.Int64 // live instances that gossip
	alive      atomic.Int64 // live instances, including leaves
	metPeer    atomic.Bool
	generation atomic.Uint64  // the table's version
	advanced   await.Notifier // notified when generation increases
	changed    await.Notifier

	// Node.mu guards this block.
	subscribers map[*subscription]struct{}
	joinedAt    time.Time // when the node last stopped being alone
	onlyMember  string    // the one node that an observer has met, until hasMetPeer is true
}

func newView(n *Node) *view {
	return &view{node: n, subscribers: make(map[*subscription]struct{})}
}

// gossiping returns the number of live instances that gossip, which is at least 1.
func (v *view) gossiping() int64 { return v.members.Load() }

// living returns the number of live instances, including leaves.
func (v *view) living() int { return int(v.alive.Load()) }

// hasMetPeer reports whether another member or leaf has been alive since this node started. An observer does not
// count its only member until joiner.checkOnlyMember has found that it has joined its cluster.
func (v *view) hasMetPeer() bool { return v.metPeer.Load() }

func (v *view) noteRecord(r *roster.Record) {
	switch {
	case !r.Alive() || r.Key == v.node.key || v.hasMetPeer():
	case v.node.settings.Observer && (v.onlyMember == "" || v.onlyMember == r.Name):
		v.onlyMember = r.Name
	default:
		v.metPeer.Store(true)
	}
}

func (v *view) isAlone() bool { return v.alive.Load() < 2 }

// Node.mu is held.
func (v *view) countMembersLocked() {
	v.members.Store(int64(max(v.node.table.Gossiping(), 1)))
	wasAlone := v.isAlone()
	v.alive.Store(int64(v.node.table.Live))
	if !wasAlone || v.isAlone() {
		return
	}
	v.joinedAt = time.Now()
	if v.node.trust != nil {
		// Fetch any revocations that this node missed while it was alone, because they may include the new peer.
		v.node.trust.MarkStale()
	}
}

// version returns a number that increases whenever the table changes.
func (v *view) version() uint64 { return v.generation.Load() }

// settledVersion is like version, but waits for a change in progress, which may wake the caller before it advances the
// version. Call it without Node.mu.
func (v *view) settledVersion() uint64 {
	v.node.mu.RLock()
	defer v.node.mu.RUnlock()
	return v.version()
}

func (v *view) counter() *atomic.Uint64 { return &v.generation }

func (v *view) advance() {
	v.generation.Add(1)
	v.advanced.Notify()
}

func (v *view) nextVersion() <-chan struct{} { return v.advanced.Next() }

func (v *view) nextChange() <-chan struct{} { return v.changed.Next() }

// noteChange wakes the goroutines that wait on nextChange, for example after a member or the access policy has changed.
func (v *view) noteChange() { v.changed.Notify() }
