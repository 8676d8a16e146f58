package doctor

import "net/netip"

// isHostOnly reports whether addr has no meaning beyond its own host or link.
func isHostOnly(addr string) bool {
	ip, err := netip.ParseAddr(hostOf(addr))
	return err == nil && !ip.IsGlobalUnicast()
}

func (n *node) listensOffLoopback() bool {
	return n.Report != nil && n.Reach != nil && n.Reach.Bound.IsValid() && !n.Reach.Bound.Addr().IsLoopback()
}

// unusableAddresses finds the members that advertise such an address to nodes that cannot reach them there. It runs
// before the network checks, which would blame a firewall.
func unusableAddresses(e *evidence) (found []Finding) {
	for _, n := range e.nodes {
		if n.Leaf || !isHostOnly(n.Addr) || e.explained[n.Name] {
			continue
		}
		f := Finding{Result: Warn, Nodes: []string{n.Name}}
		for _, l := range n.inbound {
			mayBeOtherHost := !isHostOnly(l.from.Addr) || n.listensOffLoopback()
			if !mayBeOtherHost || !isHostOnly(l.dialed()) || l.state() == "direct" {
				continue
			}
			f.Peers = append(f.Peers, l.from.Name)
			if !l.works() || !n.alive() {
				f.Result = Fail
			}
		}
		if len(f.Peers) == 0 {
			continue
		}
		f.Title = name(n.Name) + " advertises " + name(n.Addr) + ", which other hosts cannot use"
		f.Why = names(f.Peers) + " cannot reach it at that address. If the node advertises a host name, /etc/hosts may map that name to a loopback address."
		f.Do = "Restart " + name(n.Name) + " with --bind 0.0.0.0:" + name(portOf(n.Addr)) + ", and set --advertise to an address of its host that other nodes can reach. To list the addresses, run this there:"
		f.Command = "ip -brief address"
		e.explained[n.Name] = true
		found = append(found, f)
	}
	return found
}
