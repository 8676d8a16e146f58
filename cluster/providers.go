package cluster

import (
	"time"

	"github.com/parley-mesh/parley/cluster/internal/roster"
	"github.com/parley-mesh/parley/internal/await"
)

// providerWatcher follows the providers of one service.
type providerWatcher struct {
	service   string
	providers map[string]Endpoint  // guarded by Node.mu
	due       map[string]time.Time // of the fetches that it waits for; guarded by Node.mu
	await.Notifier
}

// updateWatchersLocked wakes the watchers for which it matters that name now stands for r. Node.mu is held.
func (c *catalog) updateWatchersLocked(name string, r *roster.Record) {
	for w := range c.watchers {
		if c.updateWatcherLocked(w, name, r) {
			w.Notify()
		}
	}
}

// updateWatcherLocked gives w the current record of name, and reports whether the providers have changed or an overdue
// fetch has ended. Node.mu is held.
func (c *catalog) updateWatcherLocked(w *providerWatcher, name string, r *roster.Record) bool {
	due := c.demandLocked(r, w.service)
	noLongerOverdue := isPast(w.due[name]) && !isPast(due)
	if due.IsZero() {
		delete(w.due, name)
	} else {
		w.due[name] = due
	}
	var offer Endpoint
	if r.Alive() && due.IsZero() {
		offer = r.Endpoint(w.service)
	} else if r.Alive() && r.Endpoint(w.service) == w.providers[name] {
		return noLongerOverdue // it stays a provider during the fetch
	}
	switch offer {
	case w.providers[name]:
		return noLongerOverdue
	case Endpoint{}:
		delete(w.providers, name)
	default:
		w.providers[name] = offer
	}
	return true
}

// watch makes w ring when the providers change, until stop is called.
func (c *catalog) watch(w *providerWatcher) (stop func()) {
	n := c.node
	n.mu.Lock()
	defer n.mu.Unlock()
	c.watchers[w] = struct{}{}
	w.providers = make(map[string]Endpoint)
	w.due = make(map[string]time.Time)
	for r := range n.table.Listed() {
		c.updateWatcherLocked(w, r.Name, r)
	}
	return func() {
		n.mu.Lock()
		defer n.mu.Unlock()
		delete(c.watchers, w)
	}
}
