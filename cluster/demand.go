package cluster

import (
	"time"

	"github.com/parley-mesh/parley/cluster/internal/roster"
	"github.com/parley-mesh/parley/codec"
)

// This file implements Config.FetchOnDemand. No interest is registered: a read that depends on an outdated copy starts
// the fetch, and followers read again after each change. So interest ends with its reader.

// isPast reports whether there is a fetch, and it should have been answered by now.
func isPast(due time.Time) bool { return !due.IsZero() && !time.Now().Before(due) }

// demandAll is demandLocked for a target of FetchServices. It returns the error of the fetch that is due last.
func (c *catalog) demandAll(target, service string) (last time.Time, missing error) {
	n := c.node
	if codec.IsGroup(target) {
		service = groupService(target)
		target = ""
		if service == "" {
			return last, nil // tags are in the metadata
		}
	}
	if !n.settings.FetchOnDemand {
		return last, nil
	}
	n.mu.RLock()
	defer n.mu.RUnlock()
	for r := range n.table.Listed() {
		if target == "" || target == r.Name {
			if due := c.demandLocked(r, service); due.After(last) {
				missing, last = notFetchedError(r), due
			}
		}
	}
	return last, missing
}

// demandLocked fetches the services of r if that is needed to know service, or all services if it is empty. It returns
// when the fetch is due, or zero if none is needed. r is the current record of its name, and Node.mu is held.
func (c *catalog) demandLocked(r *roster.Record, service string) (due time.Time) {
	if r.Alive() && c.unfetched(r, service) {
		return c.fetcher.Update(c.node.ctx, r.Name, r, c.node.table.Live, true)
	}
	return due
}

// unfetched reports whether a lookup of service in r needs a fetch. Without FetchOnDemand the previous copy answers.
func (c *catalog) unfetched(r *roster.Record, service string) bool {
	return c.node.settings.FetchOnDemand && r.Behind() && (service == "" || r.Services[service] == "" && r.Filter.MayHave(service))
}

// followsLocked reports whether a watcher lists r as a provider of service.
// Lookup then uses the previous copy during a fetch. Node.mu is held.
func (c *catalog) followsLocked(r *roster.Record, service string) bool {
	for w := range c.watchers {
		if w.service == service && w.providers[r.Name] == r.Endpoint(service) {
			return r.Offer(service) != ""
		}
	}
	return false
}

func notFetchedError(r *roster.Record) error {
	return &LookupError{Node: r.Name, Instance: r.Instance, Err: ErrNotFetched}
}
