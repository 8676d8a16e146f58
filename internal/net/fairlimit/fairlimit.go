// Package fairlimit shares a limited number of slots among unauthenticated peers. Any peer can get slots while half
// are free, since it is normal for many nodes to share one address. The other half is reserved for addresses that
// hold less than a sixteenth of the total.
package fairlimit

import (
	"net"
	"net/netip"
)

// Limiter counts slots, or bytes, by owner. It is not safe for concurrent use.
type Limiter struct {
	max   int
	taken int
	by    map[netip.Prefix]int
}

func New(max int) Limiter { return Limiter{max: max, by: make(map[netip.Prefix]int)} }

func (p *Limiter) Full() bool { return p.taken >= p.max }

func (p *Limiter) Taken() int { return p.taken }

func (p *Limiter) Owners() int { return len(p.by) }

func (p *Limiter) Fits(owner netip.Prefix, n int) bool {
	return p.taken+n <= p.max && (p.taken+n <= (p.max+1)/2 || p.by[owner] < max(1, p.max/16))
}

// Take takes n slots, whether they fit or not.
func (p *Limiter) Take(owner netip.Prefix, n int) {
	p.taken += n
	p.by[owner] += n
}

func (p *Limiter) Release(owner netip.Prefix, n int) {
	p.taken -= n
	if p.by[owner] -= n; p.by[owner] == 0 {
		delete(p.by, owner)
	}
}

// Owner returns the prefix that one party usually controls: an IPv4 address or an IPv6 /64. All
// other kinds of address share the zero prefix.
func Owner(addr net.Addr) netip.Prefix {
	var from netip.AddrPort
	switch addr := addr.(type) {
	case *net.TCPAddr:
		from = addr.AddrPort()
	case *net.UDPAddr:
		from = addr.AddrPort()
	default:
		return netip.Prefix{}
	}
	ip := from.Addr().Unmap().WithZone("")
	bits := 64
	if ip.Is4() {
		bits = 32
	}
	p, _ := ip.Prefix(bits)
	return p
}
