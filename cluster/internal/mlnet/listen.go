package mlnet

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"runtime"

	"github.com/parley-mesh/parley/internal/net/sockerr"
	"github.com/parley-mesh/parley/internal/net/underlay"
)

const (
	udpReceiveBuffer = 2 << 20 // bytes, requested from the kernel
	portAttempts     = 16      // attempts to find a port that is free for both TCP and UDP
)

func listenBoth(bind netip.AddrPort, network underlay.Network) (net.Listener, underlay.PacketConn, error) {
	for attempt := 1; ; attempt++ {
		tcp, err := network.Listen(bind.String())
		if err != nil {
			return nil, nil, err
		}
		port := uint16(tcp.Addr().(*net.TCPAddr).Port)
		udp, err := network.ListenPacket(netip.AddrPortFrom(bind.Addr(), port))
		if err == nil {
			return tcp, udp, nil
		}
		_ = tcp.Close()
		// Windows denies the UDP ports that Hyper-V has reserved.
		taken := sockerr.InUse(err) || sockerr.Denied(err)
		if attempt == portAttempts || bind.Port() != 0 || !taken {
			return nil, nil, err
		}
	}
}

func explainListen(bind netip.AddrPort, err error) error {
	network := "TCP"
	if op, ok := errors.AsType[*net.OpError](err); ok && op.Net == "udp" {
		network = "UDP"
	}
	switch err = Cause(err); {
	case sockerr.InUse(err):
		return fmt.Errorf("%w: %s port %d is used by another process; stop that process, or choose another port (0 picks a free one)", err, network, bind.Port())
	case sockerr.NotLocal(err):
		return fmt.Errorf("%w: %v is not an address of this machine; bind a local address, or bind 0.0.0.0 and advertise this one", err, bind.Addr())
	case sockerr.Denied(err) && runtime.GOOS == "windows":
		return fmt.Errorf("%w: %s port %d is reserved, or held exclusively by another process; choose another port (0 picks a free one)", err, network, bind.Port())
	case sockerr.Denied(err):
		return fmt.Errorf("%w: ports below 1024 require privileges", err)
	}
	return fmt.Errorf("%s: %w", network, err)
}

func Cause(err error) error {
	switch err.(type) {
	case *net.OpError, *os.SyscallError:
		return Cause(errors.Unwrap(err))
	}
	return err
}
