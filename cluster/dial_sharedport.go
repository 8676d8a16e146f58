package cluster

import (
	"context"
	"io"
	"net"
	"net/netip"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/mlnet"
	"github.com/parley-mesh/parley/cluster/internal/wire"
	"github.com/parley-mesh/parley/internal/net/underlay"
)

// Connections to services are multiplexed over the gossip port. The caller sends a preamble with the target instance
// and the service's advertised port. This file serves the local node's ports, and dial.go dials those of other nodes.

func (d *dialer) Share(ln net.Listener) net.Listener { return d.ports.Share(ln) }

func (d *dialer) dialOwnPort(ctx context.Context, port uint16) (net.Conn, error) {
	return d.settings.network.DialContext(ctx, d.ownAddr(port).String())
}

// dialOwnGossipPort connects to one of this node's shared ports through its own gossip port. port.Confirm must be
// set.
func (d *dialer) dialOwnGossipPort(ctx context.Context, port wire.Port) (net.Conn, error) {
	gossip := d.ownAddr(d.transport.Bound.Port())
	conn, err := d.dialWithPreamble(ctx, gossip, wire.Preamble(wire.PreamblePort, port.Append(nil)))
	if err != nil {
		return nil, err
	}
	return d.AwaitAccepted(ctx, conn)
}

// ownAddr returns the address at which this node can reach a local port. The advertised address may work only from
// other hosts.
func (d *dialer) ownAddr(port uint16) netip.AddrPort {
	host := d.transport.Bound.Addr()
	if host.IsUnspecified() {
		host = netip.AddrFrom4([4]byte{127, 0, 0, 1}) // a socket bound to the IPv6 wildcard also accepts IPv4
	}
	return netip.AddrPortFrom(host, port)
}

func (d *dialer) port(number uint16) func(context.Context, net.Conn) {
	switch listener, foreign := d.ports.Find(number); {
	case listener != nil:
		return func(ctx context.Context, conn net.Conn) { listener.Deliver(conn, ctx.Done()) }
	case foreign || d.isMailboxPort(number):
		return func(ctx context.Context, conn net.Conn) { d.forward(ctx, conn, number) }
	}
	return nil
}

// isMailboxPort reports whether this node advertises its Messenger at port. Such a port must be reachable through the
// gossip port even if the Messenger did not register it with Share, which a Messenger cannot do if its Directory lacks
// the Router method.
func (d *dialer) isMailboxPort(port uint16) bool {
	own := d.roster.Self()
	at := netip.AddrPortFrom(own.Addr.Addr(), port).String()
	return own.Endpoint(underlay.ServiceCalls).HostPort() == at || own.Endpoint(underlay.ServicePushes).HostPort() == at
}

const forwardDialTimeout = 10 * time.Second

// forward proxies conn to a local port that another process serves, until either side closes. It closes conn.
func (d *dialer) forward(ctx context.Context, conn net.Conn, port uint16) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	context.AfterFunc(ctx, func() { _ = conn.Close() })
	if !d.transport.Forwards.Acquire(ctx, conn.RemoteAddr(), 1) {
		d.quiet.Warn("rejected a connection for another process: too many connections are forwarded through the gossip port", "limit", mlnet.MaxForwards)
		return
	}
	dialing, stop := context.WithTimeout(ctx, forwardDialTimeout)
	defer stop()
	local, err := d.dialOwnPort(dialing, port)
	if err != nil {
		d.quiet.Warn("cannot forward a connection to a shared port", "port", port, "err", err)
		return
	}
	context.AfterFunc(ctx, func() { _ = local.Close() })
	underlay.Splice(conn, local, io.Copy)
}
