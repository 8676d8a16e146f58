//go:build !linux && !windows

package discover

import "net"

func (l link) listenToGroup() (*net.UDPConn, error) {
	return net.ListenMulticastUDP("udp", &l.iface, net.UDPAddrFromAddrPort(l.group()))
}
