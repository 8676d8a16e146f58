package mlnet

import (
	"context"
	"net"
	"net/netip"
	"sync"
	"syscall"
	"time"

	"github.com/parley-mesh/parley/internal/net/underlay"
)

type system struct{}

func System() underlay.Network { return system{} }

func (system) Listen(addr string) (net.Listener, error) {
	var lc net.ListenConfig
	lc.SetMultipathTCP(false) // MPTCP sockets lack the options that package sp sets on its connections
	return lc.Listen(context.Background(), "tcp", addr)
}

func (system) DialContext(ctx context.Context, addr string) (net.Conn, error) {
	return new(net.Dialer).DialContext(ctx, "tcp", addr)
}

func (system) ListenPacket(addr netip.AddrPort) (underlay.PacketConn, error) {
	udp, err := net.ListenUDP("udp", net.UDPAddrFromAddrPort(addr))
	if err != nil {
		return nil, err
	}
	_ = udp.SetReadBuffer(udpReceiveBuffer) // a smaller buffer only reduces performance
	return udp, nil
}

// DialFrom binds the socket even if local is zero, because the kernel may share an unbound socket's source port with
// other connections.
func (system) DialFrom(ctx context.Context, local, to netip.AddrPort) (net.Conn, error) {
	dialer := net.Dialer{
		LocalAddr: net.TCPAddrFromAddrPort(local),
		Control:   func(_, _ string, c syscall.RawConn) error { return c.Control(shareLocalPort) },
	}
	return dialer.DialContext(ctx, "tcp", to.String())
}

var interfaces struct {
	sync.Mutex
	networks []netip.Prefix
	read     time.Time
}

func (system) Networks() []netip.Prefix {
	interfaces.Lock()
	defer interfaces.Unlock()
	if time.Since(interfaces.read).Abs() < time.Second {
		return interfaces.networks
	}
	interfaces.networks = nil
	interfaces.read = time.Now()
	addrs, _ := net.InterfaceAddrs() // on error, no other host counts as a neighbor
	for _, addr := range addrs {
		if prefix, err := netip.ParsePrefix(addr.String()); err == nil && prefix.Addr().IsGlobalUnicast() {
			interfaces.networks = append(interfaces.networks, prefix)
		}
	}
	return interfaces.networks
}
