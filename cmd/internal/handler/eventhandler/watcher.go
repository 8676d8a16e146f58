package eventhandler

import (
	"context"
	"iter"
	"maps"

	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/internal/control/api"
)

type watcher struct {
	source Source
	queue  *queue
	alive  map[string]profile // the live members as last queued, by name
}

// profile holds the member properties that trigger a run when they change.
type profile struct {
	instance, addr string
	leaf           bool
	tags           map[string]string
}

func profileOf(m *api.Member) profile { return profile{m.Instance, m.Addr, m.Leaf, m.Tags} }

func (p profile) equal(other profile) bool {
	return p.instance == other.instance && p.addr == other.addr && p.leaf == other.leaf && maps.Equal(p.tags, other.tags)
}

func (w *watcher) follow(ctx context.Context, events iter.Seq2[api.Event, error]) error {
	for e, err := range events {
		if err != nil {
			return err
		}
		missed := false
		if cluster.EventType(e.Type) == cluster.EventLagged {
			w.queue.noteLost(e.Lost)
			missed = true
		} else if w.apply(e) {
			missed = !w.queue.add(e)
		}
		if missed {
			if err := w.resync(ctx); err != nil {
				return err
			}
		}
	}
	return errStreamEnded
}

// apply records e, and reports whether the command must receive it.
func (w *watcher) apply(e api.Event) bool {
	if e.Member == nil {
		return false
	}
	switch cluster.EventType(e.Type) {
	case cluster.EventJoined, cluster.EventUpdated:
		// Report only changes. That also drops a join that the snapshot already contains.
		before, known := w.alive[e.Member.Name]
		now := profileOf(e.Member)
		w.alive[e.Member.Name] = now
		return !known || !before.equal(now)
	case cluster.EventLeft, cluster.EventFailed:
		delete(w.alive, e.Member.Name)
		return true
	}
	return false
}

func (w *watcher) resync(ctx context.Context) error {
	members, err := w.source.Members(ctx)
	if err != nil {
		return err
	}
	w.alive = make(map[string]profile)
	events := make([]api.Event, len(members))
	for i, m := range members {
		events[i] = api.Event{Type: m.Status, Time: m.Since, Member: &m} // "left" and "failed" are also event types
		if cluster.Status(m.Status) == cluster.Alive {
			events[i].Type = string(cluster.EventJoined)
			w.alive[m.Name] = profileOf(&m)
		}
	}
	w.queue.addSnapshot(events)
	return nil
}
