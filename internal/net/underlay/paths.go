package underlay

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"time"
)

// Paths is the Router of a cluster. It chooses the way of each connection before the first byte.
type Paths interface {
	Router

	// DialWith is Dial with options. An error wraps that of the direct way; what third nodes say is only text.
	DialWith(ctx context.Context, node, service, address string, o DialOptions) (net.Conn, error)

	// Suspect reports that a connection to node was made, and has then failed its handshake or fallen silent.
	// via is its Spliced.Via, or "". Further dials prefer other ways until that one has proved itself.
	Suspect(node, via string)

	// Route returns the way of the latest connection that this node has dialed to node. It reads memory.
	Route(node string) Route

	// OuterAddr returns the address of this node that most other networks reach: a mapped one, if it has signed one.
	OuterAddr() netip.AddrPort

	// Relays returns the few members that are most likely to connect this node to node.
	Relays(node string) []string

	// MayOffer reports whether this node's policy accepts a listed node as a provider of name. It uses the certificate
	// in the node's gossip record, so it only selects candidates: the connection's own certificate must be checked too.
	MayOffer(node, name string) bool

	// SetRelay says whether this node sends through others, and copies for others. At first it does.
	SetRelay(on bool)

	// RelayCounts returns how many connections this node has copied to members, and how many it has refused.
	RelayCounts() (copied, refused uint64)

	// RelayLoad returns how many connections this node copies now, and how many it may.
	RelayLoad() (copying, limit int)

	// AddIdle has closeIdle called, without locks, when via has no room for a further connection of this node.
	// The dial then asks again.
	AddIdle(closeIdle func(via string)) (remove func())

	// AddActivitySource adds a source of signs of life, until remove is called.
	AddActivitySource(heard ActivitySource) (remove func())
}

// ActivitySource returns when bytes last came from an instance on a connection that is still open, or zero.
// It is called without locks of the cluster, and only for instances that are about to be listed as failed.
type ActivitySource func(node string, instance uint64) time.Time

// DialOptions are those of one dial. Its functions may be nil, may run concurrently, and are not called after the dial has returned.
type DialOptions struct {
	DirectOnly bool   // fail rather than ask a third node to copy. A load balancer may still lead to one
	Via        string // ask only this member to copy

	Started              func()          // the dial has waited for its turn among those that others limit, and begins
	DirectFailed         func(err error) // the direct way has failed, and third nodes may still be tried
	IntermediariesFailed func(err error) // no third node is left, and the direct way may go on; err is nil if none was asked
}

// ErrRelayFull is in the error of a dial that a third node has refused, since it copies as many connections for this
// node as it may. None of them was idle.
var ErrRelayFull = errors.New("it has reached its limit of relayed connections for this node")

// ErrNoRoute is in the error of a dial for which a third node has answered that it cannot connect to the destination.
var ErrNoRoute = errors.New("no route to the destination")

// RouteKind says how a connection was made.
type RouteKind string

const (
	RouteUnknown  RouteKind = ""          // none was dialed yet
	RouteDirect   RouteKind = "direct"    // to an address of the node
	RouteCallBack RouteKind = "call-back" // the node is a leaf, and has dialed this one
	RoutePunched  RouteKind = "punched"   // two leaves have dialed each other through their routers
	RouteRelayed  RouteKind = "relayed"   // a home or another member copies the bytes
)

// Route is how a node is reached.
type Route struct {
	Kind RouteKind
	Addr netip.AddrPort // of the node, as this one sees it; zero with RouteRelayed
	Via  string         // the member that copies
}

// Machine is a Network that knows its interfaces, and can dial twice from one port.
type Machine interface {
	// Networks returns each address of the host, but for loopback and link-local ones, with the length of its
	// network's prefix. The caller must not change the result, which may be a second old.
	Networks() []netip.Prefix

	// DialFrom is DialContext from a port that further calls may use too. A zero local takes any free one.
	// Two hosts that dial each other's ports at once get one connection, without a listener.
	DialFrom(ctx context.Context, local, to netip.AddrPort) (net.Conn, error)
}

// NetworksOf returns the Networks of a Machine, and else none.
func NetworksOf(network Network) []netip.Prefix {
	if machine := MachineOf(network); machine != nil {
		return machine.Networks()
	}
	return nil
}

// IsOnLink reports whether ip is in one of the host's networks.
func IsOnLink(network Network, ip netip.Addr) bool {
	for _, prefix := range NetworksOf(network) {
		if prefix.Contains(ip) {
			return true
		}
	}
	return false
}
