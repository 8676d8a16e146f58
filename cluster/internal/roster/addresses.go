package roster

import "net/netip"

// Addrs returns the gossip addresses that the instance has announced, the cheapest first. Addr is among them.
func (r *Record) Addrs() []netip.AddrPort { return []netip.AddrPort{r.Addr} }
