package self

import (
	"cmp"
	"fmt"
	"net/netip"
	"strings"

	"github.com/parley-mesh/parley/cluster/internal/roster"
	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/protocol/valid"
	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
)

// This file stores this node's own services: in the metadata while they fit, and otherwise in the set that peers
// fetch.

// anyHost allows all hosts, so that this node never filters out its own services.
var anyHost = &roster.Hosts{Any: true}

// AtOwnAddress returns the form in which to offer an endpoint. It replaces a wildcard host, or this node's current
// address, with the initial address. Peers replace that with the current one, so the endpoint survives a move.
func (p *Publisher) AtOwnAddress(endpoint string) string {
	first := p.advertise.Addr()
	host, err := netip.ParseAddr(codec.Endpoint{URL: endpoint}.Host())
	if err != nil || !host.IsUnspecified() {
		return roster.Rehost(endpoint, p.Roster.Self().Addr.Addr(), first)
	}
	hostport, isTCP := strings.CutPrefix(endpoint, "tcp://")
	if at, err := netip.ParseAddrPort(hostport); err == nil && isTCP && p.Identity == nil {
		return fmt.Sprint(":", at.Port())
	}
	return roster.Rehost(endpoint, host, first)
}

// OfferLocked adds a service to the metadata if it fits, and otherwise to the set that peers fetch.
func (p *Publisher) OfferLocked(service, endpoint string) error {
	if err := cmp.Or(valid.Service(service), codec.ValidEndpoint(endpoint)); err != nil || p.own.Get(service) == endpoint {
		return err
	}
	fits := p.metadata.Services[service] != "" || p.own.Get(service) == "" && p.fitsMetadataLocked(service, endpoint)
	// The metadata format allows only SP addresses.
	if fits && (codec.Endpoint{URL: endpoint}).IsSP() {
		if err := p.SetLocked(func(md *wirefmt.Metadata) { md.Services[service] = endpoint }); !overLimit(err) {
			return err
		}
	}
	return p.changeOwnLocked(wirefmt.Service{Name: service, Endpoint: endpoint})
}

// RetractLocked removes a service, if the node offers it.
func (p *Publisher) RetractLocked(service string) error {
	if p.own.Get(service) != "" {
		return p.changeOwnLocked(wirefmt.Service{Name: service})
	}
	return p.SetLocked(func(md *wirefmt.Metadata) { delete(md.Services, service) })
}

// changeOwnLocked changes the services that are not in the metadata. On error, nothing changes.
func (p *Publisher) changeOwnLocked(changes ...wirefmt.Service) error {
	own, err := p.own.Change(changes...)
	if err != nil {
		return err
	}
	return p.setWithLocked(own, func(md *wirefmt.Metadata) {
		for _, c := range changes {
			delete(md.Services, c.Name)
		}
		md.Revision = own.Revision
		if own.Len() == 0 {
			// Revision 0 tells the peers that there is nothing to fetch.
			md.Revision = 0
		}
	})
}

// fitsMetadataLocked reports whether a new service fits in the metadata's budget, which is small because every alive
// message carries the metadata. Names with a slash, which package sp gives to user services, get only part of the
// budget. The rest is reserved for the node's Messenger.
func (p *Publisher) fitsMetadataLocked(service, endpoint string) bool {
	all, withSlash := 192, 96 // bytes
	if p.Identity != nil {
		all, withSlash = 96, 32 // the signature takes more than half of the metadata
	}
	spend := func(service, endpoint string) {
		size := 2 + len(service) + 2 + len(endpoint)
		if strings.HasPrefix(endpoint, ":") {
			size = 2 + len(service) + 3
		}
		all -= size
		if strings.Contains(service, "/") {
			withSlash -= size
		}
	}
	spend(service, endpoint)
	for service, endpoint := range p.metadata.Services {
		spend(service, endpoint)
	}
	return all >= 0 && withSlash >= 0
}

// SetStatesLocked publishes the names of the states that this node shares.
func (p *Publisher) SetStatesLocked(names []string) error {
	return p.FitLocked(func(md *wirefmt.Metadata) { md.SetStates(names, wirefmt.MaxMetadata-p.signingOverhead()-revisionSize) })
}
