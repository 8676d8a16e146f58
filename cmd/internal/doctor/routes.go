package doctor

import (
	"cmp"
	"net/netip"
	"slices"

	"github.com/parley-mesh/parley/internal/monitor/status"
)

// direct reports whether l.to has responded without a relay.
func (l link) direct() bool { return l.Gossip == status.Open && l.Error == "" }

func (l link) works() bool { return l.direct() || l.Via != "" }

// isInUse reports whether the link is known to carry traffic, even if its check failed. The evidence is an answered
// status query, or a leaf's connection to its home.
func (l link) isInUse() bool {
	return l.from.self && l.to.Report != nil || l.from.reportsLeaf() && slices.Contains(l.from.Reach.Homes, l.to.Name)
}

func (l link) dialed() string { return cmp.Or(l.At, l.to.Addr) }

// source returns the best guess of the host that l.to sees the link's connections come from.
func (l link) source() string {
	if r := l.from.Reach; r != nil && r.DialBack != nil && r.DialBack.SeenAs.IsValid() && (r.Leaf || !isPrivate(l.dialed())) {
		return r.DialBack.SeenAs.String()
	}
	return hostOf(l.from.Addr)
}

// throughIngress reports whether the link enters a private network from outside, through a load balancer, a tunnel or
// a member with a public address. No firewall rule would make such a link direct, or let UDP pass.
func (l link) throughIngress() bool {
	if l.Via == "" {
		return l.direct() && l.At != "" && l.UDP == ""
	}
	return isPrivate(l.dialed()) && (l.from.Leaf || !isPrivate(l.from.dialedAt()))
}

// lacksUDP reports whether UDP is lost where it should pass. It is not expected to pass if either direction goes
// through an ingress.
func (l link) lacksUDP() bool {
	returnsThroughIngress := slices.ContainsFunc(l.from.inbound, func(back link) bool { return back.from == l.to && back.throughIngress() })
	return l.UDP.Closed() && !l.throughIngress() && !returnsThroughIngress
}

func (n *node) dialedAt() string {
	for _, l := range n.inbound {
		if l.At != "" && !isPrivate(l.At) {
			return l.At
		}
	}
	return n.Addr
}

func isPrivate(addr string) bool {
	ip, _ := netip.ParseAddr(hostOf(addr))
	return ip.IsPrivate() || ip.IsLoopback()
}

func (b blockage) isRelayed() bool {
	return !slices.ContainsFunc(b.links(), func(l link) bool { return l.Via == "" })
}

func (b blockage) detour() string {
	var relays []string
	for _, l := range b.links() {
		relays = append(relays, l.Via)
	}
	return "All messages arrive, through " + names(relays) + ", which is slower and stops working when no relay is left."
}
