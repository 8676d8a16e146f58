package mlnet

import (
	"context"
	"net"
	"net/netip"

	"github.com/parley-mesh/parley/internal/underlay"
)

// DialForPreamble connects to a gossip port, for a connection that will begin with a preamble. With reusable, its
// local port can be given to underlay.Machine.DialFrom, unless the result is an *underlay.Spliced.
func (t *Transport) DialForPreamble(ctx context.Context, addr netip.AddrPort, reusable bool) (net.Conn, error) {
	if machine, ok := t.Network.(underlay.Machine); ok && reusable {
		return machine.DialFrom(ctx, netip.AddrPort{}, addr)
	}
	return t.Network.DialContext(ctx, addr.String())
}
