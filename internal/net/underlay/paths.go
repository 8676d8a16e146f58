package underlay

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"time"
)

// Paths is a cluster's Router. It chooses the route of each connection before any data is sent.
type Paths interface {
	Router

	// DialWith is like Dial, with options. An error wraps the error of the direct route, and includes the errors of
	// intermediate nodes only as text.
	DialWith(ctx context.Context, node, service, address string, o DialOptions) (net.Conn, error)

	// Suspect reports that a connection to node was established, but then failed its handshake or stopped responding.
	// via is the connection's Spliced.Via, or "". Later dials prefer other routes until the suspect route works
	// again.
	Suspect(node, via string)

	// Route returns the route of this node's latest connection to node. It does no I/O.
	Route(node string) Route

	// OuterAddr returns the address at which most other networks reach this node. That is its NAT-mapped address, if
	// its signed record has one.
	OuterAddr() netip.AddrPort

	// Relays returns the few members that are most likely to connect this node to node.
	Relays(node string) []string

	// MayOffer reports whether this node's policy accepts node as a provider of name. It checks the certificate in
	// node's gossip record, so it only selects candidates: the connection's own certificate must be checked too.
	MayOffer(node, name string) bool

	// SetRelay sets whether this node uses relays and acts as one. The default is true.
	SetRelay(on bool)

	// RelayCounts returns how many connections this node has relayed to members, and how many it has refused.
	RelayCounts() (copied, refused uint64)

	// RelayLoad returns how many connections this node is relaying, and its limit.
	RelayLoad() (copying, limit int)

	// AddIdle registers closeIdle, which frees capacity on a relay. It is called, without locks, with the name of a
	// relay that has no capacity for another connection from this node. The dial is then retried.
	AddIdle(closeIdle func(via string)) (remove func())

	// AddActivitySource registers evidence of liveness for the failure detector, until remove is called.
	AddActivitySource(heard ActivitySource) (remove func())
}

// ActivitySource returns when bytes last arrived from an instance on a connection that is still open, or the zero
// time. It is called without the cluster's locks, and only for instances that are about to be listed as failed.
type ActivitySource func(node string, instance uint64) time.Time

// DialOptions configures one dial. Its functions may be nil, may be called concurrently, and are not called after the
// dial has returned.
type DialOptions struct {
	DirectOnly bool   // fail rather than use a relay; a load balancer may still lead to one
	Via        string // use only this member as a relay

	Started              func()          // called when the dial starts, after any wait for the limit on concurrent dials
	DirectFailed         func(err error) // the direct route has failed, but intermediate nodes may still be tried
	IntermediariesFailed func(err error) // no intermediate node is left, but the direct dial may continue; err is nil if none was tried
}

// ErrRelayFull is wrapped in the error of a dial that a relay refused because this node has too many connections
// through it, none of them idle.
var ErrRelayFull = errors.New("it has reached its limit of relayed connections for this node")

// ErrNoRoute is wrapped in the error of a dial for which an intermediate node reported that it cannot reach the
// destination.
var ErrNoRoute = errors.New("no route to the destination")

type RouteKind string

const (
	RouteUnknown  RouteKind = ""          // the node has not been dialed yet
	RouteDirect   RouteKind = "direct"    // to an address of the node
	RouteCallBack RouteKind = "call-back" // the node is a leaf, and has dialed this one
	RoutePunched  RouteKind = "punched"   // two leaves have connected by NAT hole punching
	RouteRelayed  RouteKind = "relayed"   // a home or another member relays the bytes
)

type Route struct {
	Kind RouteKind
	Addr netip.AddrPort // the node's address as seen from here; zero with RouteRelayed
	Via  string         // the relaying member
}

// Machine is a Network that can list its interfaces, and can dial several times from one local port.
type Machine interface {
	// Networks returns the host's addresses with their prefix lengths, excluding loopback and link-local addresses.
	// The result may be up to a second old, and must not be modified.
	Networks() []netip.Prefix

	// DialFrom is like DialContext, from a local port that other calls may reuse. A zero local selects a free port.
	// Two hosts that dial each other's ports simultaneously get one connection, without a listener.
	DialFrom(ctx context.Context, local, to netip.AddrPort) (net.Conn, error)
}

func NetworksOf(network Network) []netip.Prefix {
	if machine := MachineOf(network); machine != nil {
		return machine.Networks()
	}
	return nil
}

func IsOnLink(network Network, ip netip.Addr) bool {
	for _, prefix := range NetworksOf(network) {
		if prefix.Contains(ip) {
			return true
		}
	}
	return false
}
