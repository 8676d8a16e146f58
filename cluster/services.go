package cluster

import (
	"context"
	"fmt"
	"maps"
	"net"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/underlay"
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

// DialService connects to a service of a live member by the best way: through its gossip port, directly or by way
// of a third node, or else at the advertised address. The result carries the service's bare bytes; TLS and SP are up to
// the caller. ctx bounds only the dial.
//
// Errors: [*LookupError], [ErrClosed], network errors, the cause of ctx.
func (n *Node) DialService(ctx context.Context, node, service string) (net.Conn, error) {
	at, err := await.Fetched(ctx, n, node, func() (Endpoint, error) { return n.Lookup(node, service) })
	if err != nil {
		return nil, err
	}
	conn, err := n.dialer.Dial(ctx, node, service, at.HostPort())
	if err == underlay.ErrDirect {
		conn, err = n.transport.Network.DialContext(ctx, at.HostPort())
	}
	if err != nil {
		return nil, fmt.Errorf("cluster: dial %s of %s: %w", service, node, err)
	}
	return conn, nil
}

// SharePort lets other nodes reach a port of this host through the gossip port, until stop is called. It is for
// services that another process serves at [Node.BindHost]; sockets of package sp share what they offer by themselves.
//
// A firewall that hides the port does not protect it any more, so share only services that authenticate their peers.
func (n *Node) SharePort(port uint16) (stop func()) { return n.dialer.shareForeign(port) }

// Router returns the ways to the services of other nodes.
//
// Deprecated:
// It is for Parley's own packages. Use Dial and Listen of a parley.Node, or [Node.DialService].
func (n *Node) Router() underlay.Router { return n.dialer }
