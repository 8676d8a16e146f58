package cluster

import (
	"cmp"
	"fmt"
	"maps"
	"net/netip"
	"strings"

	"github.com/parley-mesh/parley/cluster/internal/roster"
	"github.com/parley-mesh/parley/codec"
)

// Advertise tells the cluster that this node offers service at endpoint, replacing an earlier offer. This node
// sees the change at once, the members within about a second.
//
// The endpoint is one of these; [codec.ValidEndpoint] has the details:
//   - ":PORT", which members see as tcp://ADDRESS:PORT, or with [Config.Security] as tls+tcp://ADDRESS:PORT;
//   - a URL of any scheme, such as tcp://10.0.0.5:41234, grpc://0.0.0.0:9000 or https://10.0.0.5/api;
//   - "HOST:PORT".
//
// Host 0.0.0.0 or [::] stands for the node's advertised address. A member accepts other hosts only within its
// [Config.Endpoints] and [Config.EndpointDomains]. Every member can read the endpoint: a URL with a user or a password
// is invalid, and its path and query should hold no secret.
//
// The first few services with ":PORT", tcp:// or tls+tcp:// travel in the node's metadata, and a peer sees them as
// soon as it sees the node. Peers fetch the others a moment later, or with [Config.FetchOnDemand] when they need them;
// [Node.WaitForNode] and [Node.Providers] wait for that. Those are limited to 4,096 services and 256 KiB of names and
// endpoints. Nodes of earlier releases see only the services with ":PORT", tcp:// or tls+tcp://.
//
// Errors, after which the earlier offers stay:
//   - [*codec.NameError] for an invalid service or endpoint.
//   - [*codec.LimitError] for too many services, or if tags fill the 512 bytes of metadata.
//   - [ErrClosed].
func (n *Node) Advertise(service, endpoint string) error {
	n.publisher.warnOfKeyAlone()
	endpoint = n.publisher.atOwnAddress(endpoint)
	return n.publisher.update("advertise "+service, func() error { return n.publisher.offerLocked(service, endpoint) })
}

// anyHost lets this node see all of its own services.
var anyHost = &roster.Hosts{Any: true}

// atOwnAddress replaces the host 0.0.0.0 or [::] with this node's address.
func (p *publisher) atOwnAddress(endpoint string) string {
	n := p.node
	first := n.transport.Advertise.Addr() // it stands for the present address
	host, err := netip.ParseAddr(Endpoint{URL: endpoint}.Host())
	if err != nil || !host.IsUnspecified() {
		return roster.Rehost(endpoint, n.address().Addr(), first)
	}
	hostport, isTCP := strings.CutPrefix(endpoint, "tcp://")
	if at, err := netip.ParseAddrPort(hostport); err == nil && isTCP && n.identity == nil {
		return fmt.Sprint(":", at.Port())
	}
	return roster.Rehost(endpoint, host, first)
}

// Withdraw ends the offer of service, if there is one. The only error is [ErrClosed].
func (n *Node) Withdraw(service string) error {
	return n.publisher.update("withdraw "+service, func() error { return n.publisher.retractLocked(service) })
}

// SetTags replaces this node's tags. A key has 1 to 63 bytes of a-z A-Z 0-9 . _ - /, and "parley/services" is
// reserved. A value has up to 128 bytes of printable UTF-8.
//
// Keep tags short: every member gossips them. They share 512 bytes of metadata with the first services and, with
// [Config.Security], a signature of about 290 bytes.
//
// Errors, after which the old tags stay: [*codec.NameError], [*codec.LimitError], [ErrClosed].
func (n *Node) SetTags(tags map[string]string) error {
	return n.publisher.update("set tags", func() error {
		return n.publisher.fitLocked(func(md *codec.Metadata) { md.Tags = maps.Clone(tags) })
	})
}

// offerLocked puts a service into the metadata if it fits there, else into p.own. Node.mu is held.
func (p *publisher) offerLocked(service, endpoint string) error {
	if err := cmp.Or(codec.ValidService(service), codec.ValidEndpoint(endpoint)); err != nil || p.own.Get(service) == endpoint {
		// Without an error, the service is offered there already.
		return err
	}
	hasRoom := p.metadata.Services[service] != "" || p.own.Get(service) == "" && p.fitsMetadataLocked(service, endpoint)
	// An earlier release would reject this node for any other endpoint in its metadata.
	if hasRoom && (Endpoint{URL: endpoint}).IsSP() {
		if err := p.setLocked(func(md *codec.Metadata) { md.Services[service] = endpoint }); !overLimit(err) {
			return err
		}
	}
	return p.changeOwnLocked(codec.Service{Name: service, Endpoint: endpoint})
}

// retractLocked is the opposite of offerLocked. Node.mu is held.
func (p *publisher) retractLocked(service string) error {
	if p.own.Get(service) != "" {
		return p.changeOwnLocked(codec.Service{Name: service})
	}
	return p.setLocked(func(md *codec.Metadata) { delete(md.Services, service) })
}

// changeOwnLocked changes services outside the metadata. After an error nothing has changed. Node.mu is held.
func (p *publisher) changeOwnLocked(changes ...codec.Service) error {
	own, err := p.own.Change(changes...)
	if err != nil {
		return err
	}
	return p.setWithLocked(own, func(md *codec.Metadata) {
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

// fitsMetadataLocked reports whether a new service is within the metadata's budget, which is small because every alive
// message carries it. Names with a slash, as package sp gives to users' services, get only a part: the remainder is
// for the node's mailbox. Node.mu is held.
func (p *publisher) fitsMetadataLocked(service, endpoint string) bool {
	all, withSlash := 192, 96 // bytes
	if p.node.identity != nil {
		all, withSlash = 96, 32 // the seal takes more than half of the metadata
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
