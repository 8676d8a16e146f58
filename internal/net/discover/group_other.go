//go:build !linux && !windows

package discover

import "net"

// listenToGroup returns a socket for the multicast queries of l.
func (l link) listenToGroup() (*net.UDPConn, error) {
	return net.ListenMulticastUDP("udp", &l.iface, net.UDPAddrFromAddrPort(l.group()))
}
