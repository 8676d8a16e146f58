package discover

import (
	"errors"
	"net"
	"os"
	"syscall"
)

// listenToGroup binds its socket to the multicast address. Package net would bind the wildcard address, and take the
// port's unicast packets away from the machine's own responder, such as avahi (RFC 6762, 15.1).
func (l link) listenToGroup() (*net.UDPConn, error) {
	family := syscall.AF_INET6
	if l.Addr().Is4() {
		family = syscall.AF_INET
	}
	fd, err := syscall.Socket(family, syscall.SOCK_DGRAM|syscall.SOCK_CLOEXEC, 0)
	if err != nil {
		return nil, os.NewSyscallError("socket", err)
	}
	file := os.NewFile(uintptr(fd), "mdns")
	defer file.Close()
	if err := l.bindAndJoin(fd); err != nil {
		return nil, &net.OpError{Op: "listen", Net: "udp", Addr: net.UDPAddrFromAddrPort(l.group()), Err: err}
	}
	conn, err := net.FilePacketConn(file)
	if err != nil {
		return nil, err
	}
	return conn.(*net.UDPConn), nil
}

func (l link) bindAndJoin(fd int) error {
	if err := syscall.SetsockoptInt(fd, syscall.SOL_SOCKET, syscall.SO_REUSEADDR, 1); err != nil {
		return err
	}
	group, index := l.group().Addr(), l.iface.Index
	if group.Is4() {
		return errors.Join(
			syscall.Bind(fd, &syscall.SockaddrInet4{Addr: group.As4(), Port: mdnsPort}),
			syscall.SetsockoptIPMreqn(fd, syscall.IPPROTO_IP, syscall.IP_ADD_MEMBERSHIP, &syscall.IPMreqn{Multiaddr: group.As4(), Ifindex: int32(index)}))
	}
	return errors.Join(
		syscall.Bind(fd, &syscall.SockaddrInet6{Addr: group.As16(), Port: mdnsPort, ZoneId: uint32(index)}),
		syscall.SetsockoptIPv6Mreq(fd, syscall.IPPROTO_IPV6, syscall.IPV6_JOIN_GROUP, &syscall.IPv6Mreq{Multiaddr: group.As16(), Interface: uint32(index)}))
}
