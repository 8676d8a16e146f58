package cluster

import (
	"context"
	"fmt"
	"net"

	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/net/underlay"
	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
)

// Advertise registers a service of this node for discovery with [Node.Lookup] and [Node.Providers], replacing
// any earlier endpoint for that service. The change is visible on this node immediately, and on other members
// within about a second.
//
// A service name consists of 1 to 63 ASCII letters, digits, dots, underscores, hyphens and slashes, and starts
// with a letter or digit. The endpoint has one of these forms (see [codec.ValidEndpoint] for details):
//   - ":PORT", which members see as tcp://ADDRESS:PORT, or as tls+tcp://ADDRESS:PORT with [Config.Security];
//   - a URL with any scheme, such as tcp://10.0.0.5:41234, grpc://0.0.0.0:9000 or https://10.0.0.5/api;
//   - "HOST:PORT".
//
// The host 0.0.0.0 or [::] is replaced with the node's advertised address. Members accept other hosts only if
// their [Config.Endpoints] or [Config.EndpointDomains] allow them. Every member can read the endpoint, so a
// URL with a user name or password is rejected, and the path and query should not contain secrets.
//
// The first few services that use ":PORT", tcp:// or tls+tcp:// are carried in the node's gossip metadata, so
// peers see them as soon as they see the node. Peers fetch the remaining services shortly afterward.
// [Node.WaitForNode] waits for that, and [Node.Providers] yields an update. Fetched services are limited to 4,096
// entries and 256 KiB of names and endpoints.
//
// On error, the previously advertised services are unchanged. Errors:
//   - [*codec.NameError] for an invalid service name or endpoint.
//   - [*codec.LimitError] if there are too many services, or if tags fill the 512 bytes of metadata.
//   - [ErrClosed].
func (n *Node) Advertise(service, endpoint string) error {
	endpoint = n.publisher.AtOwnAddress(endpoint)
	return n.publisher.Update("advertise "+service, func() error { return n.publisher.OfferLocked(service, endpoint) })
}

// Withdraw deregisters a service, if it is advertised. It returns [ErrClosed], or an error if the node's record cannot
// be signed.
func (n *Node) Withdraw(service string) error {
	return n.publisher.Update("withdraw "+service, func() error { return n.publisher.RetractLocked(service) })
}

// SetTags replaces all of this node's tags, which are key-value metadata that every member can read. A key
// consists of 1 to 63 ASCII letters, digits, dots, underscores, hyphens and slashes, and starts with a letter
// or digit; "parley/services" and "parley/cookie" are reserved. A value is up to 128 bytes of printable UTF-8; see [codec.ValidTag].
//
// Keep tags short, because every member gossips them. They share 512 bytes of metadata with the first few
// services and, with [Config.Security], a signature of about 290 bytes.
//
// On error, the tags are unchanged. Errors: [*codec.NameError], [*codec.LimitError], [ErrClosed].
func (n *Node) SetTags(tags map[string]string) error {
	return n.publisher.Update("set tags", func() error {
		all, err := n.settings.withCookie(tags)
		if err != nil {
			return err
		}
		return n.publisher.FitLocked(func(md *wirefmt.Metadata) { md.Tags = all })
	})
}

// DialService connects to a service of a live member over the best available route: through the member's
// gossip port, either directly or relayed by a third node, or otherwise at the advertised address. The
// connection carries raw bytes, so the caller is responsible for TLS and any application protocol such as SP.
// The context applies only to connecting.
//
// Errors: [*LookupError], [ErrClosed], network errors, the cause of ctx.
func (n *Node) DialService(ctx context.Context, node, service string) (net.Conn, error) {
	at, err := await.Fetched(ctx, n, node, func() (Endpoint, error) { return n.Lookup(node, service) })
	if err != nil {
		return nil, err
	}
	conn, err := n.dialer.Dial(ctx, node, service, at.HostPort())
	if err == underlay.ErrDirect {
		conn, err = n.settings.network.DialContext(ctx, at.HostPort())
	}
	if err != nil {
		return nil, fmt.Errorf("cluster: dial %s of %s: %w", service, node, err)
	}
	return conn, nil
}

// SharePort lets other nodes reach a port on this host through the gossip port, until stop is called. Use it
// for services that another process serves on [Node.BindHost]. Sockets of package sp share their ports
// automatically.
//
// This bypasses any firewall that protects the port, so share only services that authenticate their clients.
func (n *Node) SharePort(port uint16) (stop func()) { return n.dialer.ports.ShareForeign(port) }
