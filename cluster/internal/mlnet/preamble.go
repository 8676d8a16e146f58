package mlnet

import (
	"context"
	"net"
	"net/netip"
)

// DialForPreamble connects to a gossip port, for a connection that will begin with a preamble. With reusable, its
// local port can be given to underlay.Machine.DialFrom, unless the result is an *underlay.Spliced.
//
// Towards port 443 a leaf or observer first spends a round trip on a cover.
func (t *Transport) DialForPreamble(ctx context.Context, addr netip.AddrPort, reusable bool) (net.Conn, error) {
	conn, err := t.dialBare(ctx, addr, reusable)
	if err != nil || !t.needsCover(addr) {
		return conn, err
	}
	err = t.cover(ctx, conn)
	if err == nil {
		return conn, nil
	}
	_ = conn.Close()
	switch {
	case err == errKnowsNoCover:
		t.uncovered.add(addr)
	case IsPeerClosed(err): // a node whose slots for handshakes are taken still admits a bare preamble
	default:
		return nil, err
	}
	return t.dialBare(ctx, addr, reusable)
}

func (t *Transport) dialBare(ctx context.Context, addr netip.AddrPort, reusable bool) (net.Conn, error) {
	if t.Machine != nil && reusable {
		return t.Machine.DialFrom(ctx, netip.AddrPort{}, addr)
	}
	return t.Network.DialContext(ctx, addr.String())
}
