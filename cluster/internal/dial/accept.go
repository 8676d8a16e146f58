package dial

import (
	"context"
	"net"

	"github.com/parley-mesh/parley/cluster/internal/wire"
)

// HandlePreamble handles a non-gossip connection to the gossip port. ctx is cancelled when the transport closes.
func (d *Dialer) HandlePreamble(ctx context.Context, conn net.Conn, kind byte, body []byte) {
	switch kind {
	case wire.PreamblePort:
		d.handlePort(ctx, conn, body)
	case wire.PreambleSplice:
		d.serveRelay(ctx, conn, body)
	default:
		// The preamble is a token, so this is a callback or a dial-back.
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
		// This leaf is configured not to accept direct connections from other hosts.
	case port.Instance == self.Instance:
		d.track(conn, "", "", port.Number)
		servePort(ctx, conn, d.portOf(port.Number), port.Confirm)
		return
	case len(body) > wire.PortSize:
		// The dial is addressed to another node and includes a connect request. Either the caller chose this node as a
		// relay, or a load balancer sent the connection here.
		d.serveRelay(ctx, conn, body[wire.PortSize:])
		return
	}
	_ = conn.Close() // usually addressed to an earlier instance at this address
}

func (d *Dialer) portOf(number uint16) func(context.Context, net.Conn) {
	if number == Gossip {
		return func(_ context.Context, conn net.Conn) { d.Transport.Accept(conn) }
	}
	return d.Cluster.Port(number)
}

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
