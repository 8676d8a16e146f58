package cluster

import (
	"context"
	"fmt"
	"iter"
	"maps"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/roster"
	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/await"
)

// WaitForNode waits until node is alive and offers all the services. For a group, such as "@workers", it waits
// until one member does.
//
// Errors: the cause of ctx, together with the [*LookupError] for what was missing; [ErrClosed].
func (n *Node) WaitForNode(ctx context.Context, node string, services ...string) error {
	for {
		changed := n.view.nextChange()
		names := []string{node}
		var err error
		if codec.IsGroup(node) {
			names, err = n.GroupMembers(node)
		}
		n.mu.RLock()
		for _, name := range names {
			err = n.lookupErrorLocked(name, services...)
			if err == nil {
				break
			}
		}
		if n.ended.Load() {
			err = n.closedError("wait for " + node)
		}
		n.mu.RUnlock()
		missing, ok := err.(*LookupError)
		if !ok {
			return err
		}
		select {
		case <-changed:
		case <-ctx.Done():
			err = n.withSuggestions(missing)
			return fmt.Errorf("cluster: wait for %s: %w: %s%.0w", node, context.Cause(ctx), missing.Reason(), err) // %.0w only wraps
		}
	}
}

// Providers yields the live nodes that offer service, this one included, with their endpoints. It yields a copy
// of the whole set at once and after each change, until ctx ends or the node stops. With [Config.FetchOnDemand]
// the first set waits as [Node.FetchServices] does. A set lacks the nodes of [Node.Overdue], and another set
// follows when one of those has answered or gone.
//
// A slow reader skips sets but always gets the latest. Changes of other services do not wake the reader. Large sets
// are paced: 30 ms apart for 100 nodes, a second for 1,000.
func (n *Node) Providers(ctx context.Context, service string) iter.Seq[map[string]Endpoint] {
	return func(yield func(map[string]Endpoint) bool) {
		w := &providerWatcher{service: service}
		defer n.catalog.watch(w)()
		_ = n.FetchServices(ctx, "", service) // a member that answers late is in a later set
		for ctx.Err() == nil {
			n.mu.RLock()
			set := maps.Clone(w.providers)
			changed := w.Next()
			ended := n.ended.Load()
			n.mu.RUnlock()
			gap := n.timing.scaled(time.Duration(len(set)/largeCluster) * 30 * time.Millisecond) // or a mass start copies the set for each join
			if ended || !yield(set) {
				return
			}
			if gap > 0 && !await.Sleep(ctx, gap) {
				return
			}
			select {
			case <-changed:
			case <-ctx.Done():
			case <-n.done:
			}
		}
	}
}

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
