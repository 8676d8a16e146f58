package seeds

import (
	"fmt"
	"net"
	"net/netip"
	"slices"
)

// defaultProbes are documentation addresses (RFC 5737, RFC 3849). The route to them is the default route.
var defaultProbes = []netip.AddrPort{netip.MustParseAddrPort("192.0.2.1:9"), netip.MustParseAddrPort("[2001:db8::1]:9")}

// sourceFor returns the source address of the route to an address, or the zero value if there is none. Connecting a
// UDP socket sends nothing.
func sourceFor(to netip.AddrPort) netip.Addr {
	conn, err := net.DialUDP("udp", nil, net.UDPAddrFromAddrPort(to))
	if err != nil {
		return netip.Addr{}
	}
	defer conn.Close()
	return conn.LocalAddr().(*net.UDPAddr).AddrPort().Addr().Unmap().WithZone("")
}

// DescribeNetwork summarizes the host's network as sorted lines, for detecting changes. The lines list each routable
// address with its link state. They also list the source addresses of the default routes and of the routes to peers.
func DescribeNetwork(peers []netip.AddrPort) (lines []string) {
	for _, to := range slices.Concat(defaultProbes, peers) {
		lines = append(lines, fmt.Sprint(to, " from ", sourceFor(to)))
	}
	interfaces, _ := net.Interfaces() // empty on error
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
