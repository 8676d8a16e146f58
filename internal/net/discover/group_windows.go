package discover

import (
	"errors"
	"net"
	"syscall"
)

// listenToGroup returns a socket for the multicast queries of l, including those from this machine. Package net turns
// multicast loopback off, and Windows applies that option to the receiver.
func (l link) listenToGroup() (*net.UDPConn, error) {
	conn, err := net.ListenMulticastUDP("udp", &l.iface, net.UDPAddrFromAddrPort(l.group()))
	if err != nil {
		return nil, err
	}
	level, option := syscall.IPPROTO_IPV6, syscall.IPV6_MULTICAST_LOOP
	if l.Addr().Is4() {
		level, option = syscall.IPPROTO_IP, syscall.IP_MULTICAST_LOOP
	}
	var notSet error
	raw, err := conn.SyscallConn()
	if err == nil {
		err = raw.Control(func(fd uintptr) { notSet = syscall.SetsockoptInt(syscall.Handle(fd), level, option, 1) })
	}
	if err := errors.Join(err, notSet); err != nil {
		_ = conn.Close()
		return nil, err
	}
	return conn, nil
}
