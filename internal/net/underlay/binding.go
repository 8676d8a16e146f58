package underlay

import "net/netip"

// Binding describes what a node's bound address implies for its sockets. The zero value implies nothing.
type Binding struct {
	Addr netip.Addr // the bound address, which may be a wildcard

	// Private restricts the node to processes of its own user. It is set for a node on loopback that has no identity,
	// unless the user has chosen to admit everyone.
	Private bool
	UID     int // the node's user, if Private is set
}

// Source returns the address from which the node connects to ip, or the zero address if the kernel should choose.
func (b Binding) Source(ip netip.Addr) netip.Addr {
	if b.Addr.IsUnspecified() || b.Addr.BitLen() != ip.Unmap().BitLen() || b.Addr.IsLoopback() != ip.IsLoopback() {
		return netip.Addr{}
	}
	return b.Addr
}
