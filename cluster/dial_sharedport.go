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

// Connections to services pass through the gossip port. A dial names the instance and the advertised port in a
// preamble. This file has the ports of this node, and dial.go the dials to others.

// shareForeign shares a port that another process serves.
func (d *dialer) shareForeign(port uint16) (stop func()) { return d.ports.ShareForeign(port) }

// Share implements underlay.Router.
func (d *dialer) Share(ln net.Listener) net.Listener { return d.ports.Share(ln) }

// dialOwnPort connects to a port of this host.
func (d *dialer) dialOwnPort(ctx context.Context, port uint16) (net.Conn, error) {
	return d.node.transport.Network.DialContext(ctx, d.ownAddr(port).String())
}

// dialOwnGossipPort connects to a shared port of this node as another node would. port.Confirm is set.
func (d *dialer) dialOwnGossipPort(ctx context.Context, port wire.Port) (net.Conn, error) {
	gossip := d.ownAddr(d.node.transport.Bound.Port())
	conn, err := d.dialWithPreamble(ctx, gossip, wire.Preamble(wire.PreamblePort, port.Append(nil)))
	if err != nil {
		return nil, err
	}
	return d.AwaitAccepted(ctx, conn)
}

// ownAddr returns where this node reaches a port of its host. The advertised address may lead there only from outside.
func (d *dialer) ownAddr(port uint16) netip.AddrPort {
	host := d.node.transport.Bound.Addr()
	if host.IsUnspecified() {
		host = netip.AddrFrom4([4]byte{127, 0, 0, 1}) // a wildcard of IPv6 takes IPv4 too
	}
	return netip.AddrPortFrom(host, port)
}

// port returns what serves the connections for a shared port of this node, or nil.
func (d *dialer) port(number uint16) func(context.Context, net.Conn) {
	switch listener, foreign := d.ports.Find(number); {
	case listener != nil:
		return func(ctx context.Context, conn net.Conn) { listener.Deliver(conn, ctx.Done()) }
	case foreign || d.isMailboxPort(number):
		return func(ctx context.Context, conn net.Conn) { d.forward(ctx, conn, number) }
	}
	return nil
}

// isMailboxPort reports whether the mailbox is advertised at a port of this host. A mailbox whose Directory hides
// Node.Router has not shared it, and peers come through the gossip port all the same.
func (d *dialer) isMailboxPort(port uint16) bool {
	own := d.node.record(d.node.key)
	at := netip.AddrPortFrom(own.Addr.Addr(), port).String()
	return own.Endpoint(underlay.ServiceCalls).HostPort() == at || own.Endpoint(underlay.ServicePushes).HostPort() == at
}

// forwardDialTimeout bounds the dial of a port on this host.
const forwardDialTimeout = 10 * time.Second

// forward copies between conn and a port that another process serves, until either ends. It closes conn.
func (d *dialer) forward(ctx context.Context, conn net.Conn, port uint16) {
	n := d.node
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	context.AfterFunc(ctx, func() { _ = conn.Close() })
	if !n.transport.Forwards.Acquire(ctx, conn.RemoteAddr(), 1) {
		n.quiet.Warn("rejected a connection for another process: too many connections are forwarded through the gossip port", "limit", mlnet.MaxForwards)
		return
	}
	dialing, stop := context.WithTimeout(ctx, forwardDialTimeout)
	defer stop()
	local, err := d.dialOwnPort(dialing, port)
	if err != nil {
		n.quiet.Warn("cannot forward a connection to a shared port", "port", port, "err", err)
		return
	}
	context.AfterFunc(ctx, func() { _ = local.Close() })
	underlay.Splice(conn, local, io.Copy)
}
