package catalog

import (
	"maps"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/roster"
	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/await"
)

// Watcher tracks the live nodes that offer one service. It is notified when they change.
type Watcher struct {
	service   string
	providers map[string]codec.Endpoint // guarded by the roster's lock
	due       map[string]time.Time      // deadlines of pending fetches, by name; guarded by the roster's lock
	await.Notifier
}

// updateWatcherLocked applies the current record for name to w, and reports whether the providers changed or an overdue
// fetch finished.
func (c *Catalog) updateWatcherLocked(w *Watcher, name string, r *roster.Record) bool {
	due := c.DemandLocked(r, w.service)
	noLongerOverdue := IsOverdue(w.due[name]) && !IsOverdue(due)
	if due.IsZero() {
		delete(w.due, name)
	} else {
		w.due[name] = due
	}
	var offer codec.Endpoint
	if r.Alive() && due.IsZero() {
		offer = r.Endpoint(w.service)
	} else if r.Alive() && r.Endpoint(w.service) == w.providers[name] {
		return noLongerOverdue // the node remains a provider during the fetch
	}
	switch offer {
	case w.providers[name]:
		return noLongerOverdue
	case codec.Endpoint{}:
		delete(w.providers, name)
	default:
		w.providers[name] = offer
	}
	return true
}

// ProvidersLocked returns a copy of the providers, by name.
func (w *Watcher) ProvidersLocked() map[string]codec.Endpoint { return maps.Clone(w.providers) }

// Watch returns a Watcher that has the current providers of service, and follows them until stop is called.
func (c *Catalog) Watch(service string) (_ *Watcher, stop func()) {
	w := &Watcher{service: service, providers: make(map[string]codec.Endpoint), due: make(map[string]time.Time)}
	c.Roster.Lock()
	defer c.Roster.Unlock()
	c.watchers[w] = struct{}{}
	for r := range c.Table.Listed() {
		c.updateWatcherLocked(w, r.Name, r)
	}
	return w, func() {
		c.Roster.Lock()
		defer c.Roster.Unlock()
		delete(c.watchers, w)
	}
}

// IsOverdue reports whether a deadline from DemandLocked has passed.
func IsOverdue(due time.Time) bool { return !due.IsZero() && !time.Now().Before(due) }
