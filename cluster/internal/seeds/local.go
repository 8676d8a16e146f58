package seeds

import (
	"errors"
	"net"
	"net/netip"
	"slices"
	"strings"

	"github.com/parley-mesh/parley/internal/net/underlay"
)

func (h HostPort) CheckNotInterface() error {
	if !h.IsName() {
		return nil
	}
	iface, err := net.InterfaceByName(h.Host)
	if err != nil {
		return nil
	}
	reason := "is the name of a network interface; use its IP address"
	if addrs, _ := iface.Addrs(); len(addrs) > 0 {
		ip, _, _ := strings.Cut(addrs[0].String(), "/")
		reason += ", " + ip
	}
	return errors.New(reason)
}

// DefaultRoute is the guess that AdvertiseAddr returns when it took the address from the default route.
const DefaultRoute = "the address of the default route"

// AdvertiseAddr returns the default address to advertise for bind. If bind is a wildcard, guess describes how the
// address was chosen.
func AdvertiseAddr(network underlay.Network, bind netip.Addr) (ip netip.Addr, guess string) {
	if !bind.IsUnspecified() {
		return bind, ""
	}
	if host := underlay.HostOf(network); host != nil {
		return host.Addr(), DefaultRoute
	}
	for _, probe := range defaultProbes {
		if local := sourceFor(probe); local.IsGlobalUnicast() {
			return local, DefaultRoute
		}
	}
	if best := firstAddress(localAddrs()); best.IsValid() {
		return best, "the first address of an interface that is up"
	}
	return netip.AddrFrom4([4]byte{127, 0, 0, 1}), "only a loopback address was found"
}

func HasDefaultRoute() bool {
	_, guess := AdvertiseAddr(nil, netip.IPv4Unspecified())
	return guess == DefaultRoute
}

func firstAddress(addrs []netip.Addr) (best netip.Addr) {
	for _, ip := range addrs {
		better := ip.IsPrivate() && !best.IsPrivate() || ip.IsPrivate() == best.IsPrivate() && ip.BitLen() < best.BitLen()
		if ip.IsGlobalUnicast() && (better || !best.IsValid()) {
			best = ip
		}
	}
	return best
}

func IsLocal(network underlay.Network, ip netip.Addr) bool {
	if underlay.HostOf(network) != nil {
		return IsOfHost(network, ip)
	}
	return slices.Contains(localAddrs(), ip)
}

func localAddrs() (ips []netip.Addr) {
	interfaces, _ := net.Interfaces() // empty on error
	for _, i := range interfaces {
		addrs, _ := i.Addrs()
		for _, a := range addrs {
			if prefix, err := netip.ParsePrefix(a.String()); err == nil && i.Flags&net.FlagUp != 0 {
				ips = append(ips, prefix.Addr().Unmap())
			}
		}
	}
	return ips
}

// sharedSpace is the address range for carrier-grade NAT (RFC 6598). Clouds and overlay networks use it too.
var sharedSpace = netip.MustParsePrefix("100.64.0.0/10")

func IsPublic(ip netip.Addr) bool {
	return ip.IsGlobalUnicast() && !ip.IsPrivate() && !sharedSpace.Contains(ip)
}

// OtherFamily returns an IPv6 address from networks if ip is IPv4, and vice versa, or the zero value if there is none.
// It prefers a public address. Among equals it keeps present, the current choice, since hosts keep adding temporary
// addresses.
func OtherFamily(networks []netip.Prefix, ip, present netip.Addr) (best netip.Addr) {
	for _, network := range networks {
		next := network.Addr()
		better := IsPublic(next) && !IsPublic(best) || IsPublic(next) == IsPublic(best) && next == present
		if next.Is4() != ip.Is4() && (better || !best.IsValid()) {
			best = next
		}
	}
	return best
}

// IsOfHost reports whether ip is among the recently listed addresses of the host's interfaces.
func IsOfHost(network underlay.Network, ip netip.Addr) bool {
	return slices.ContainsFunc(underlay.NetworksOf(network), func(p netip.Prefix) bool { return p.Addr() == ip })
}
