package parleytest

// SetDialable(name, false) puts a node behind a firewall, as NAT does: dials and datagrams to the node vanish,
// while the connections that it dials work. SetDialable(name, true) removes the firewall; Heal does not.
//
// Call it before [Cluster.Start], since a node finds out at its join whether it can be dialed. It then becomes
// a leaf. That needs an identity, see [NewSecured], and a dialable node that already runs.
func (c *Cluster) SetDialable(name string, dialable bool) {
	h := c.placeHost(name)
	switch {
	case dialable == h.dialable():
	case dialable:
		h.endFirewall()
		h.endFirewall = nil
	default:
		h.endFirewall = c.net.Firewall(h.ip, nil)
	}
}

func (h *host) dialable() bool { return h.endFirewall == nil }

// hasHome reports whether h can be dialed, or reaches a running node that can.
func (c *Cluster) hasHome(h *host) bool {
	if h.dialable() {
		return true
	}
	for _, other := range c.hosts {
		if other.dialable() && other.mayRun() && !c.partitioned(h, other) {
			return true
		}
	}
	return false
}
