package cluster

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"iter"
	"sync/atomic"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/catalog"
	"github.com/parley-mesh/parley/cluster/internal/part"
	"github.com/parley-mesh/parley/cluster/internal/roster"
	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/protocol"
	"github.com/parley-mesh/parley/internal/wiring"
)

// Lookup returns the endpoint at which a node, possibly this one, offers a service. It reads from memory and
// never blocks, so the result is only as recent as the latest gossip. Right after joining, call
// [Node.WaitForNode] first.
//
// The service must be a full name: one that the node passed to [Node.Advertise], or a built-in name such as
// "unicast-rep", "rep/rep" or "prices/pub". The package overview lists them under "Service discovery".
//
// Errors: [*LookupError], [ErrClosed]. If this node does not know the answer yet, the error matches [ErrNotFetched].
func (n *Node) Lookup(node, service string) (Endpoint, error) {
	r, err := n.lookups.liveMember(node, service)
	if err != nil {
		return Endpoint{}, err
	}
	return r.Endpoint(service), nil
}

// WaitForNode blocks until node is alive and offers all the given services. For a group, such as "@workers",
// it waits until one member does.
//
// If ctx is done first, the error wraps its cause and a [*LookupError] that describes what was missing. If the
// node stops, the error is [ErrClosed].
func (n *Node) WaitForNode(ctx context.Context, node string, services ...string) error {
	for {
		changed := n.roster.NextChange()
		names := []string{node}
		var err error
		if protocol.IsGroup(node) {
			names, err = n.GroupMembers(node)
		}
		n.roster.RLock()
		for _, name := range names {
			err = n.lookups.lookupErrorLocked(name, services...)
			if err == nil {
				break
			}
		}
		if n.ended.Load() {
			err = n.closedError("wait for " + node)
		}
		n.roster.RUnlock()
		missing, ok := err.(*LookupError)
		if !ok {
			return err
		}
		select {
		case <-changed:
		case <-ctx.Done():
			err = n.lookups.withSuggestions(missing)
			// %.0w wraps err without printing it.
			return fmt.Errorf("cluster: wait for %s: %w: %s%.0w", node, context.Cause(ctx), missing.Reason(), err)
		}
	}
}

// maxProvidersGap caps the delay between updates of Providers, so that an outbox notices a returning leaf soon even in
// a large fleet.
const maxProvidersGap = 2 * time.Second

// Providers watches the live nodes that offer a service, including this node, for example for client-side load
// balancing. It yields a map from node name to endpoint immediately, and a new copy after each change, until
// ctx is done or the node stops.
//
// A slow reader may skip updates but always receives the latest. Changes to other services do not wake the
// reader. Updates of large sets are rate-limited: they are 30 ms apart for 100 nodes, a second apart for
// 1,000, and never more than two seconds apart.
//
// The first result waits as [Node.FetchServices] does. Nodes listed by [Node.Overdue] are omitted, and an update
// follows when one of them responds or goes away.
//
// With [Config.LeavesOnDemand], the node tracks the leaves that offer the service during the iteration. The services
// "unicast-rep" and "unicast-pull" are exceptions, because nearly every node offers them.
func (n *Node) Providers(ctx context.Context, service string) iter.Seq[map[string]Endpoint] {
	return func(yield func(map[string]Endpoint) bool) {
		w, stop := n.catalog.Watch(service)
		defer stop()
		if s, ok := selectorOf("", service); ok && service != "" {
			defer n.demand.Hold(s)()
		}
		_ = n.FetchServices(ctx, "", service) // a member that answers late appears in a later update
		for ctx.Err() == nil {
			n.roster.RLock()
			set := w.ProvidersLocked()
			changed := w.Next()
			ended := n.ended.Load()
			n.roster.RUnlock()
			if ended || !yield(set) {
				return
			}
			n.awaitUpdate(ctx, changed, len(set))
		}
	}
}

// awaitUpdate waits until a watcher should read its set of the given size again, ctx is done, or the node has stopped. It
// rate-limits updates of large sets, which would otherwise be copied once per join when many nodes start.
func (n *Node) awaitUpdate(ctx context.Context, changed <-chan struct{}, size int) {
	if gap := n.clock.Scaled(time.Duration(size/part.LargeCluster) * 30 * time.Millisecond); gap > 0 {
		await.Sleep(ctx, min(gap, maxProvidersGap))
	}
	select {
	case <-changed:
	case <-ctx.Done():
	case <-n.done:
	}
}

// FetchServices refreshes the services of target. The target is a node name, a group such as "@workers" (meaning every
// node that may be in it), or empty for all members. If service is not empty, FetchServices skips nodes whose gossip
// metadata already shows whether they offer that service. With [Config.LeavesOnDemand], it first asks the homes for the
// leaves of target.
//
// With the LAN profile, it waits for each member until about two seconds after the fetch from that member
// started. Fetches continue in the background after it returns.
//
// Errors: a [*LookupError] with [ErrNotFetched] that identifies a missing member, together with the cause of
// ctx; [ErrClosed]. If this node cannot ask the cluster, the LookupError has NoHome set: the known nodes were
// refreshed, but target may have others.
func (n *Node) FetchServices(ctx context.Context, target, service string) error {
	partial := n.lookups.await(ctx, target, service)
	if partial != nil && !errors.Is(partial, wiring.ErrPartialView) {
		return partial
	}
	changed := n.roster.NextChange()
	due, missing := n.demandAll(target, service)
	overdue := time.After(time.Until(due))
	for missing != nil {
		select {
		case <-changed:
			changed = n.roster.NextChange()
		case <-overdue:
			return cmp.Or(partial, missing)
		case <-ctx.Done():
			return fmt.Errorf("%w: %w", missing, context.Cause(ctx))
		case <-n.done:
			return n.closedError("fetch services")
		}
		_, missing = n.demandAll(target, service)
	}
	return partial
}

// Overdue returns the live members that might offer service but did not send their services in time. If service is a
// group such as "@workers", it returns those that might be in the group. [Node.Providers] and [Node.GroupMembers] omit
// these members. Each value is a [*LookupError] with [ErrNotFetched].
func (n *Node) Overdue(service string) map[string]error {
	group := ""
	if protocol.IsGroup(service) {
		group, service = service, groupService(service)
	}
	if group != "" && !n.listGroup(group).needsFetch {
		return nil
	}
	var late []*roster.Record
	n.roster.RLock()
	for r := range n.table.Listed() {
		if catalog.IsOverdue(n.catalog.DemandLocked(r, service)) {
			late = append(late, r)
		}
	}
	n.roster.RUnlock()
	overdue := make(map[string]error, len(late))
	for _, r := range late {
		// Skip nodes that are known to be in the group, and nodes that the policy excludes.
		if group == "" || !claimsGroup(r, group) && n.mayEnter(r, group) {
			overdue[r.Name] = notFetchedError(r)
		}
	}
	return overdue
}

// Generation returns a counter that increases whenever a result of [Node.Lookup] may have changed, so that
// callers can cache those results. The caller must not modify the counter.
func (a nodeAPI) Generation() *atomic.Uint64 { return a.roster.Counter() }
