package discover

import (
	"errors"
	"net"
	"syscall"
)

// To receive queries from this machine too, listenToGroup enables multicast loopback, which package net disables and
// which Windows applies to the receiver.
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
