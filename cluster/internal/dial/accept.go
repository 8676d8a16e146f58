package dial

import (
	"context"
	"net"

	"github.com/parley-mesh/parley/cluster/internal/wire"
)

// HandlePreamble takes a connection to the gossip port that is not for gossip. ctx ends with the transport.
func (d *Dialer) HandlePreamble(ctx context.Context, conn net.Conn, kind byte, body []byte) {
	switch kind {
	case wire.PreamblePort:
		d.handlePort(ctx, conn, body)
	case wire.PreambleSplice:
		d.serveCopy(ctx, conn, body)
	default:
		// A token: the connection is a call-back or a dial back, unless nobody waits for it any more.
		if !d.Expected.Arrive(body, conn) {
			_ = conn.Close()
		}
	}
}

func (d *Dialer) handlePort(ctx context.Context, conn net.Conn, body []byte) {
	port, err := wire.ParsePort(body)
	switch self := d.Cluster.Self(); {
	case err != nil:
		d.Counts.StreamsRefused.Add(1)
	case self.Leaf && !d.LeafDirect && AddrOf(conn.RemoteAddr()).Addr() != AddrOf(conn.LocalAddr()).Addr():
		// This leaf is configured to take no direct connections from other hosts.
	case port.Instance == self.Instance:
		d.track(conn, "", "", port.Number)
		servePort(ctx, conn, d.portOf(port.Number), port.Confirm)
		return
	case len(body) > wire.PortSize:
		// The dial is for another node, and brings a connect request. This node is its relay, or a load balancer
		// has chosen it.
		d.serveCopy(ctx, conn, body[wire.PortSize:])
		return
	}
	_ = conn.Close() // mostly one for an earlier instance at this address
}

// portOf is Cluster.Port with the gossip port.
func (d *Dialer) portOf(number uint16) func(context.Context, net.Conn) {
	if number == Gossip {
		return func(_ context.Context, conn net.Conn) { d.Transport.Accept(conn) }
	}
	return d.Cluster.Port(number)
}

// servePort passes conn to serve, or closes it if that is nil.
func servePort(ctx context.Context, conn net.Conn, serve func(context.Context, net.Conn), confirm bool) {
	if serve == nil {
		if confirm {
			writeAnswer(conn, wire.NotShared)
		}
		_ = conn.Close()
		return
	}
	if confirm {
		writeAnswer(conn, wire.Accepted)
	}
	serve(ctx, conn)
}
