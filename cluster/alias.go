package cluster

import (
	"context"
	"net/netip"

	"github.com/parley-mesh/parley/cluster/internal/roster"
)

// A server in a cloud often advertises its private address, and is a seed at a public one that it does not know.
// A leaf from outside would then have a home and reach no mailbox. So it goes on using the seed's address.

// alias is where a leaf has reached an instance that it cannot dial at the advertised address.
type alias struct{ advertised, reached netip.AddrPort }

// dialAddr returns where this node dials the gossip port of r, which is no leaf.
func (w *ways) dialAddr(r *roster.Record) netip.AddrPort {
	if a, ok := w.aliases.Load(r.Name); ok && a.(alias).advertised == r.Addr && w.node.isLeaf() {
		return a.(alias).reached
	}
	return r.Addr
}

// checkAlias follows a lodging at a seed. The advertised address stays in use if it works, since the seed's may be
// that of a load balancer.
func (w *ways) checkAlias(l *lodging) {
	n := w.node
	home := n.current(l.name)
	if home == nil || home.Addr == l.addr {
		return
	}
	ctx, cancel := context.WithTimeout(n.ctx, quickDialBack+3*l.conn.RoundTrip())
	defer cancel()
	err := n.transport.Ping(ctx, home.Addr, home.Name, home.Key, n.settings.profile.dial)
	if err == nil || n.stopping() {
		w.aliases.Delete(home.Name)
		return
	}
	if before, _ := w.aliases.Swap(home.Name, alias{home.Addr, l.addr}); before == nil {
		n.log.Warn("a member advertises an address that this leaf cannot dial, so the seed's is used; let it advertise that one",
			"peer", home.Name, "advertised", home.Addr.String(), "seed", l.addr.String())
	}
}
