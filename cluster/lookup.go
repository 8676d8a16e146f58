package cluster

import (
	"cmp"
	"slices"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/catalog"
	"github.com/parley-mesh/parley/cluster/internal/demand"
	"github.com/parley-mesh/parley/cluster/internal/homeconn"
	"github.com/parley-mesh/parley/cluster/internal/pace"
	"github.com/parley-mesh/parley/cluster/internal/presence"
	"github.com/parley-mesh/parley/cluster/internal/roster"
	"github.com/parley-mesh/parley/internal/text/suggest"
)

// lookups finds a live node in the roster, or explains why there is none.
type lookups struct {
	*core
	verifier *verifier
	conns    *homeconn.Set
	contacts *contacts
	presence *presence.Tracker
	demand   *demand.Demand
	catalog  *catalog.Catalog
}

// liveMember returns the named member's record if it is alive and offers the services. Its errors are those of
// Lookup.
func (l *lookups) liveMember(name string, services ...string) (r *roster.Record, err error) {
	l.roster.RLock()
	r = l.roster.FindLocked(name)
	if l.ended.Load() {
		err = l.closedError("lookup " + name)
	} else {
		err = l.lookupErrorLocked(name, services...)
	}
	l.roster.RUnlock()
	return r, l.withSuggestions(err)
}

// cheapSuggestions is the table size above which searches for similar names are rate-limited. Each search visits every
// node, and a newly joined member may look up thousands of leaves before it has their records.
const cheapSuggestions = 256

var suggestionRate = pace.Rate{Every: 500 * time.Millisecond, Burst: 20}

// withSuggestions adds similar names to the error for an unknown node. It compares them without holding the roster's
// lock.
func (l *lookups) withSuggestions(err error) error {
	e, ok := err.(*LookupError)
	if !ok || e.Err != ErrUnknownNode {
		return err
	}
	l.roster.RLock()
	isCheap := l.table.Len() <= cheapSuggestions
	l.roster.RUnlock()
	if !isCheap && !l.limiter.Allow("suggestions", suggestionRate) {
		return err
	}
	live := l.roster.Live()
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

func (l *lookups) lookupErrorLocked(node string, services ...string) error {
	if !l.demand.NeedNameLocked(node) {
		return l.gapLocked(node, false)
	}
	return l.listedErrorLocked(node, services...)
}

// listedErrorLocked returns the error for a lookup of node and services, using only the records that this node already
// has. Unlike lookupErrorLocked, it does not request the node's record from the homes.
func (l *lookups) listedErrorLocked(node string, services ...string) error {
	r := l.roster.FindOrRevokedLocked(node)
	if r == nil {
		return cmp.Or(l.gapLocked(node, true), &LookupError{Node: node, Refusal: l.refusalIfAloneLocked(), Err: ErrUnknownNode})
	}
	if !r.Alive() {
		e := &LookupError{Node: node, Since: r.KnownSince(), Instance: r.Instance, Err: cmp.Or(r.CertificateErr, ErrFailed)}
		why := l.verifier.refusal()
		if r.Status == roster.Left {
			e.Err = ErrLeft
		} else if r.CertificateErr == nil && (why.Node == node || l.roster.IsAloneLocked()) {
			// Report a rejection of this node's certificate as the cause only if it came from that node, or if no
			// member responds. Otherwise, that node may simply have crashed.
			e.Refusal = why
			e.NoHome = l.conns.IsHomelessLocked()
		}
		return e
	}
	for _, service := range services {
		if !l.catalog.DemandLocked(r, service).IsZero() && !l.catalog.FollowsLocked(r, service) {
			return notFetchedError(r)
		}
		if r.Offer(service) == "" {
			return noServiceError(r, service)
		}
	}
	return nil
}

// refusalIfAloneLocked returns the latest rejection of this node's certificate if the node has no live peers, because
// the rejection may be why it has none.
func (l *lookups) refusalIfAloneLocked() Refusal {
	if !l.roster.IsAloneLocked() {
		return Refusal{}
	}
	return l.verifier.refusal()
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
