package cluster

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"iter"
	"maps"
	"slices"
	"sync/atomic"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/pace"
	"github.com/parley-mesh/parley/cluster/internal/roster"
	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/protocol"
	"github.com/parley-mesh/parley/internal/text/suggest"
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
	r, err := n.liveMember(node, service)
	if err != nil {
		return Endpoint{}, err
	}
	return r.Endpoint(service), nil
}

// liveMember returns the named member's record if it is alive and offers the services. Its errors are those of
// Lookup.
func (n *Node) liveMember(name string, services ...string) (r *roster.Record, err error) {
	n.mu.RLock()
	r = n.findLocked(name)
	if n.ended.Load() {
		err = n.closedError("lookup " + name)
	} else {
		err = n.lookupErrorLocked(name, services...)
	}
	n.mu.RUnlock()
	return r, n.withSuggestions(err)
}

// cheapSuggestions is the table size above which searches for similar names are rate-limited. Each search visits every
// node, and a newly joined member may look up thousands of leaves before it has their records.
const cheapSuggestions = 256

var suggestionRate = pace.Rate{Every: 500 * time.Millisecond, Burst: 20}

// withSuggestions adds similar names to the error for an unknown node. It compares them without holding n.mu.
func (n *Node) withSuggestions(err error) error {
	e, ok := err.(*LookupError)
	if !ok || e.Err != ErrUnknownNode {
		return err
	}
	n.mu.RLock()
	isCheap := n.table.Len() <= cheapSuggestions
	n.mu.RUnlock()
	if !isCheap && !n.limiter.Allow("suggestions", suggestionRate) {
		return err
	}
	live := n.live()
	names := make([]string, len(live))
	asGroup := GroupService + e.Node // the caller may have omitted the '@'
	isGroup := false
	for i, r := range live {
		names[i] = r.Name
		if r.Offer(asGroup) != "" {
			isGroup = true
		}
	}
	e.Similar = suggest.Words(e.Node, names)
	if isGroup {
		e.Similar = slices.Insert(e.Similar, 0, "@"+e.Node)
	}
	return e
}

// n.mu is held.
func (n *Node) lookupErrorLocked(node string, services ...string) error {
	if !n.demand.needNameLocked(node) {
		return n.demand.gapLocked(node, false)
	}
	return n.listedErrorLocked(node, services...)
}

// listedErrorLocked returns the error for a lookup of node and services, using only the records that this node already
// has. Unlike lookupErrorLocked, it does not request the node's record from the homes. n.mu is held.
func (n *Node) listedErrorLocked(node string, services ...string) error {
	r := n.findOrRevokedLocked(node)
	if r == nil {
		return cmp.Or(n.demand.gapLocked(node, true), &LookupError{Node: node, Refusal: n.refusalIfAloneLocked(), Err: ErrUnknownNode})
	}
	if !r.Alive() {
		e := &LookupError{Node: node, Since: r.KnownSince(), Instance: r.Instance, Err: cmp.Or(r.CertificateErr, ErrFailed)}
		why := n.verifier.refusal()
		if r.Status == roster.Left {
			e.Err = ErrLeft
		} else if r.CertificateErr == nil && (why.Node == node || n.isAloneLocked()) {
			// Report a rejection of this node's certificate as the cause only if it came from that node, or if no
			// member responds. Otherwise, that node may simply have crashed.
			e.Refusal = why
			e.NoHome = n.homes.isHomelessLocked()
		}
		return e
	}
	for _, service := range services {
		if !n.catalog.demandLocked(r, service).IsZero() && !n.catalog.followsLocked(r, service) {
			return notFetchedError(r)
		}
		if r.Offer(service) == "" {
			return noServiceError(r, service)
		}
	}
	return nil
}

// refusalIfAloneLocked returns the latest rejection of this node's certificate if the node has no live peers, because
// the rejection may be why it has none. n.mu is held.
func (n *Node) refusalIfAloneLocked() Refusal {
	if !n.isAloneLocked() {
		return Refusal{}
	}
	return n.verifier.refusal()
}

const maxOffers = 16

func noServiceError(r *roster.Record, service string) *LookupError {
	e := &LookupError{Node: r.Name, Service: service, Instance: r.Instance, Elsewhere: r.Advertised(service), Err: ErrNoService}
	for name := range r.ServiceNames {
		e.More++
		// ServiceNames yields the metadata's services and then the rest in sorted order, so later names cannot be among
		// the first maxOffers.
		if e.More <= len(r.Services)+maxOffers {
			e.Offers = append(e.Offers, name)
		}
	}
	slices.Sort(e.Offers)
	e.Offers = e.Offers[:min(maxOffers, len(e.Offers))]
	e.More -= len(e.Offers)
	return e
}

// WaitForNode blocks until node is alive and offers all the given services. For a group, such as "@workers",
// it waits until one member does.
//
// If ctx is done first, the error wraps its cause and a [*LookupError] that describes what was missing. If the
// node stops, the error is [ErrClosed].
func (n *Node) WaitForNode(ctx context.Context, node string, services ...string) error {
	for {
		changed := n.view.nextChange()
		names := []string{node}
		var err error
		if protocol.IsGroup(node) {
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
		w := &providerWatcher{service: service}
		defer n.catalog.watch(w)()
		if s, ok := selectorOf("", service); ok && service != "" {
			defer n.demand.hold(s)()
		}
		_ = n.FetchServices(ctx, "", service) // a member that answers late appears in a later update
		for ctx.Err() == nil {
			n.mu.RLock()
			set := maps.Clone(w.providers)
			changed := w.Next()
			ended := n.ended.Load()
			n.mu.RUnlock()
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
	if gap := n.timing.scaled(time.Duration(size/largeCluster) * 30 * time.Millisecond); gap > 0 {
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
	partial := n.demand.await(ctx, target, service)
	if partial != nil && !errors.Is(partial, wiring.ErrPartialView) {
		return partial
	}
	changed := n.view.nextChange()
	due, missing := n.catalog.demandAll(target, service)
	overdue := time.After(time.Until(due))
	for missing != nil {
		select {
		case <-changed:
			changed = n.view.nextChange()
		case <-overdue:
			return cmp.Or(partial, missing)
		case <-ctx.Done():
			return fmt.Errorf("%w: %w", missing, context.Cause(ctx))
		case <-n.done:
			return n.closedError("fetch services")
		}
		_, missing = n.catalog.demandAll(target, service)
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
	n.mu.RLock()
	for r := range n.table.Listed() {
		if isPast(n.catalog.demandLocked(r, service)) {
			late = append(late, r)
		}
	}
	n.mu.RUnlock()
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
func (a nodeAPI) Generation() *atomic.Uint64 { return a.view.counter() }
