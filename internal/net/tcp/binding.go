package tcp

import (
	"context"
	"net"
	"net/netip"
	"slices"
	"syscall"

	"github.com/parley-mesh/parley/internal/net/localuser"
	"github.com/parley-mesh/parley/internal/net/underlay"
)

// Dial connects to hostport on behalf of a node with the given binding.
func Dial(ctx context.Context, d net.Dialer, b underlay.Binding, network, hostport string) (net.Conn, error) {
	to, _ := netip.ParseAddrPort(hostport) // a host name gets no source address, because its family is unknown
	if source := b.Source(to.Addr()); source.IsValid() && d.LocalAddr == nil {
		d.LocalAddr = net.TCPAddrFromAddrPort(netip.AddrPortFrom(source, 0))
		d.Control = deferPortChoice(d.Control)
	}
	conn, err := d.DialContext(ctx, network, hostport)
	if err != nil {
		return nil, err
	}
	if err = CheckReceiver(b, conn.RemoteAddr().(*net.TCPAddr).AddrPort()); err == nil {
		return conn, nil
	}
	_ = conn.Close()
	if err == localuser.ErrClosed {
		err = syscall.ECONNREFUSED // as if the listener had closed a moment earlier
	}
	return nil, &net.OpError{Op: "dial", Net: network, Addr: conn.RemoteAddr(), Err: err}
}

// CheckReceiver returns an error if b is private, and addr is on this machine but has no listener of this user.
func CheckReceiver(b underlay.Binding, addr netip.AddrPort) error {
	ip := addr.Addr().Unmap()
	if b.Private && (ip.IsLoopback() || slices.ContainsFunc(Networks(), func(p netip.Prefix) bool { return p.Addr() == ip })) {
		return localuser.CheckListener(netip.AddrPortFrom(ip, addr.Port()))
	}
	return nil
}
