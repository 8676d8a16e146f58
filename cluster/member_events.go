package cluster

import (
	"context"
	"log/slog"
	"sync"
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

// events turns the roster's changes into Events, and queues them for each reader.
type events struct {
	*core
	subscribers map[*subscription]struct{} // guarded by the roster's lock
}

func newEvents(c *core) *events {
	e := &events{core: c, subscribers: make(map[*subscription]struct{})}
	c.roster.Changes.Subscribe(e.noteChangeLocked)
	return e
}

func (e *events) noteChangeLocked(c roster.Change) {
	switch before, after := c.Before, c.After; {
	case !c.IsListed():
	case after.Alive() && before.Alive() && before.Key == after.Key:
		e.emitLocked(EventUpdated, after)
	case after.Alive():
		// The node is new, has restarted, or has recovered from a failure.
		e.emitLocked(EventJoined, after)
	case before == nil, after == nil: // never seen alive, or no longer listed
	case before.Key == after.Key && before.Status == after.Status:
		// Only the details of a departed member changed, for example through Forget.
	case after.Status == roster.Left:
		e.emitLocked(EventLeft, after)
	default:
		e.emitLocked(EventFailed, after)
	}
}

func (e *events) subscribe() (_ *subscription, unsubscribe func()) {
	sub := new(subscription)
	e.roster.Lock()
	defer e.roster.Unlock()
	e.subscribers[sub] = struct{}{}
	return sub, func() {
		e.roster.Lock()
		defer e.roster.Unlock()
		delete(e.subscribers, sub)
	}
}

func (e *events) emitLocked(kind EventType, r *roster.Record) {
	if e.ended.Load() {
		return
	}
	e.logEvent(kind, r)
	for s := range e.subscribers {
		s.mu.Lock()
		s.queue = append(s.queue, change{kind, r, time.Now()})
		if len(s.queue) > eventQueue {
			s.queue = s.queue[1:]
			s.lost++
			e.count(&e.stats.EventsDropped)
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
func (e *events) logEvent(kind EventType, r *roster.Record) {
	attrs := []any{"peer", r.Name, "addr", r.Addr.String()}
	if r.Leaf { // explains to the log's reader why the address may be local, such as 127.0.0.1
		attrs = append(attrs, "leaf", true)
	}
	line := func(level slog.Level, msg string) { e.memberLog.Line(r.Name, level, msg, attrs...) }
	switch {
	case r.Key == e.key:
		// Events about this node are not logged.
	case kind == EventJoined && r.Leaf && e.settings.LeavesOnDemand && (e.roster.IsLeaf() || e.settings.Observer):
		// With LeavesOnDemand, this node lists a leaf only once it looks the leaf up. The leaf may have joined long
		// ago, so do not log a join.
		e.log.Debug("tracking a leaf", attrs...)
	case kind == EventJoined:
		line(slog.LevelInfo, "member joined")
		if r.Addr.Addr().IsLoopback() && !r.Leaf && !e.transport.Advertise.Addr().IsLoopback() {
			line(slog.LevelWarn, "member advertises a loopback address, which only its own host can reach")
		}
	case kind == EventLeft:
		line(slog.LevelInfo, "member left")
	case kind == EventFailed:
		line(slog.LevelWarn, "member failed")
	case kind == EventUpdated:
		e.log.Debug("member updated", attrs...)
	}
}
