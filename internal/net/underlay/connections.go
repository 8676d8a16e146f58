package underlay

import (
	"context"
	"net"
	"net/netip"
	"sync"
)

// PortConnections is the virtual port at which the gossip port accepts connections for package netconn. No socket is
// bound to it and it is not advertised, so a listener can be dialed as soon as it exists.
const PortConnections = 1

// DialConnections connects to PortConnections on node, whose current address is host. ErrDirect means that the node
// does not accept such connections.
func DialConnections(ctx context.Context, paths Paths, node string, host netip.Addr, o DialOptions) (net.Conn, error) {
	return paths.DialWith(ctx, node, "", netip.AddrPortFrom(host, PortConnections).String(), o)
}

func ListenConnections(router Router) net.Listener {
	return router.Share(&unbound{closed: make(chan struct{})})
}

type unbound struct {
	closed  chan struct{}
	closing sync.Once
}

func (*unbound) Addr() net.Addr { return &net.TCPAddr{Port: PortConnections} }

func (l *unbound) Accept() (net.Conn, error) {
	<-l.closed
	return nil, net.ErrClosed
}

func (l *unbound) Close() error {
	l.closing.Do(func() { close(l.closed) })
	return nil
}
