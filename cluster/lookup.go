package cluster

import (
	"cmp"
	"slices"
	"sync/atomic"

	"github.com/parley-mesh/parley/cluster/internal/roster"
	"github.com/parley-mesh/parley/internal/nearest"
	"github.com/parley-mesh/parley/internal/underlay"
)

// Lookup returns where node, which may be this one, offers service. It reads memory, so the answer is as old as
// the latest gossip. See [Config.FetchOnDemand] for [ErrNotFetched].
//
// Errors: [*LookupError], [ErrClosed].
func (n *Node) Lookup(node, service string) (Endpoint, error) {
	r, err := n.liveMember(node, service)
	if err != nil {
		return Endpoint{}, err
	}
	return r.Endpoint(service), nil
}

// liveMember returns the record of a live member that offers the services, or the error of Lookup.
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

// Generation returns a counter that grows whenever a result of Lookup may have changed. It returns nil
// unless directory is n itself, because a type that embeds a Node may have a Lookup of its own.
// The caller only reads the counter.
//
// Deprecated:
// It is for Parley's own packages. Use [Node.Providers] to follow a service.
func (n *Node) Generation(directory any) *atomic.Uint64 {
	if directory != any(n) {
		return nil
	}
	return n.view.counter()
}

// Lineage tells the receivers of messages which instances of a name were replaced; see underlay.LineageOf.
func (d *dialer) Lineage(name string, instance uint64) underlay.Lineage {
	n := d.node
	n.mu.RLock()
	defer n.mu.RUnlock()
	lineage := underlay.Lineage{Former: n.table.Former(name)}
	if r := n.table.Current(name); r != nil {
		lineage.Current = r.Instance
	}
	lineage.Unknown = n.table.Get(roster.Key(name, instance)) == nil && !slices.Contains(lineage.Former, instance)
	return lineage
}

// withSuggestions adds similar names to the error for an unknown node. It compares them without holding n.mu.
func (n *Node) withSuggestions(err error) error {
	e, ok := err.(*LookupError)
	if !ok || e.Err != ErrUnknownNode {
		return err
	}
	live := n.live()
	names := make([]string, len(live))
	asGroup := GroupService + e.Node // the '@' was forgotten
	isGroup := false
	for i, r := range live {
		names[i] = r.Name
		if r.Offer(asGroup) != "" {
			isGroup = true
		}
	}
	e.Similar = nearest.Words(e.Node, names)
	if isGroup {
		e.Similar = slices.Insert(e.Similar, 0, "@"+e.Node)
	}
	return e
}

// lookupErrorLocked returns nil if node is alive and offers all the services, else the reason. n.mu is held.
func (n *Node) lookupErrorLocked(node string, services ...string) error {
	r := n.findOrRevokedLocked(node)
	if r == nil {
		return &LookupError{Node: node, Refusal: n.refusalIfAloneLocked(), NoHome: n.isAloneLocked() && n.homes.isHomelessLocked(), Err: ErrUnknownNode}
	}
	if !r.Alive() {
		e := &LookupError{Node: node, Since: r.Since, Instance: r.Instance, Err: cmp.Or(r.CertificateErr, ErrFailed)}
		why := n.verifier.refusal()
		if r.Status == roster.Left {
			e.Err = ErrLeft
		} else if r.CertificateErr == nil && (why.Node == node || n.isAloneLocked()) {
			e.Refusal = why // while other members answer, it may simply have crashed
			e.NoHome = n.homes.isHomelessLocked()
		}
		return e
	}
	for _, service := range services {
		if !n.catalog.demandLocked(r, service).IsZero() && !n.catalog.followsLocked(r, service) {
			// The services are being fetched, and the previous copy may be wrong.
			return notFetchedError(r)
		}
		if r.Offer(service) == "" {
			return noServiceError(r, service)
		}
	}
	return nil
}

// isAloneLocked reports whether this node lists no other member as alive. n.mu is held.
func (n *Node) isAloneLocked() bool { return n.table.Live-n.table.Observers <= 1 }

// refusalIfAloneLocked returns the Refusal that may be why this node knows no live member. n.mu is held.
func (n *Node) refusalIfAloneLocked() Refusal {
	if !n.isAloneLocked() {
		return Refusal{}
	}
	return n.verifier.refusal()
}

// maxOffers is how many services an error names.
const maxOffers = 16

// noServiceError says that r does not offer service, and names some that it offers.
func noServiceError(r *roster.Record, service string) *LookupError {
	e := &LookupError{Node: r.Name, Service: service, Instance: r.Instance, Elsewhere: r.Advertised(service), Err: ErrNoService}
	for name := range r.ServiceNames {
		e.More++
		if e.More <= len(r.Services)+maxOffers { // the rest sorts behind these
			e.Offers = append(e.Offers, name)
		}
	}
	slices.Sort(e.Offers)
	e.Offers = e.Offers[:min(maxOffers, len(e.Offers))]
	e.More -= len(e.Offers)
	return e
}
