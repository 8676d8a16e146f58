package seeds

import (
	"fmt"
	"net"
	"net/netip"
	"slices"
)

// defaultProbes are documentation addresses (RFC 5737, RFC 3849). The route to them is the default route.
var defaultProbes = []netip.AddrPort{netip.MustParseAddrPort("192.0.2.1:9"), netip.MustParseAddrPort("[2001:db8::1]:9")}

// sourceFor returns the source address of a route, or zero if there is none. Connecting a UDP socket sends nothing.
func sourceFor(to netip.AddrPort) netip.Addr {
	conn, err := net.DialUDP("udp", nil, net.UDPAddrFromAddrPort(to))
	if err != nil {
		return netip.Addr{}
	}
	defer conn.Close()
	return conn.LocalAddr().(*net.UDPAddr).AddrPort().Addr().Unmap().WithZone("")
}

// DescribeNetwork returns sorted lines, for comparison with later ones: the host's routable addresses with the state of
// their links, and the source addresses of the default routes and of those to peers.
func DescribeNetwork(peers []netip.AddrPort) (lines []string) {
	for _, to := range slices.Concat(defaultProbes, peers) {
		lines = append(lines, fmt.Sprint(to, " from ", sourceFor(to)))
	}
	interfaces, _ := net.Interfaces() // none after an error
	for _, i := range interfaces {
		addrs, _ := i.Addrs()
		for _, a := range addrs {
			if prefix, err := netip.ParsePrefix(a.String()); err == nil && prefix.Addr().IsGlobalUnicast() {
				lines = append(lines, fmt.Sprint(prefix, " on ", i.Index, i.Flags))
			}
		}
	}
	slices.Sort(lines)
	return lines
}
