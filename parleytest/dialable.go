package parleytest

// SetDialable controls whether a node accepts inbound connections. Passing false simulates NAT or a firewall:
// incoming connections and datagrams are silently dropped, while outgoing connections work. Passing true
// removes the firewall; [Cluster.Heal] does not.
//
// Call it before [Cluster.Start], because a node checks whether it is reachable when it joins. An unreachable
// node becomes a leaf, which requires an identity (see [NewSecured]) and a reachable node that is already
// running.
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
