package doctor

import (
	"slices"

	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/internal/monitor/status"
	"github.com/parley-mesh/parley/internal/protocol/wiretext"
)

// This file checks for middleboxes: devices between two nodes that let TCP connect but break the handshake.

// An interference is a known cause of failed handshakes. Reports carry errors as text, so a phrase identifies it.
type interference struct {
	phrase  string
	do      string
	command string
}

var (
	stall = interference{
		wiretext.HandshakeStalled, "Unless the other end is frozen, lower the MTU of the node's network interface:", "ip link set dev DEVICE mtu 1280",
	}
	portal = interference{
		wiretext.CaptivePortal, "Log in to the node's network with a browser, or have the address exempted from TLS inspection. Then check again:", "parley doctor",
	}
	proxyProtocol = interference{
		wiretext.ProxyProtocol, "Disable the PROXY protocol for the gossip port on the load balancer. Then check again:", "parley doctor",
	}
	proxyFailure = interference{
		wiretext.Proxy, "Fix the proxy problem that the error describes. If the proxy's address or password is wrong, restart the node with:", "PARLEY_PROXY=USER:PASSWORD@HOST:PORT parley agent",
	}
)

func (f *Finding) adviseOn(errorText string) {
	for _, i := range []interference{stall, portal, proxyProtocol, proxyFailure} {
		if i.isIn(errorText) {
			f.Do, f.Command = i.do, i.command
			return
		}
	}
}

// handshakeFailed reports whether TCP connects but the member does not complete the handshake.
func (l link) handshakeFailed() bool { return l.Gossip == status.Open && l.Error != "" }

func proxyProtocolSenders(e *evidence) (found []Finding) {
	for peer, d := range sorted(e.disputes(cluster.CauseNoKey)) {
		if proxyProtocol.isIn(d.reason) {
			found = append(found, Finding{
				Result: Warn, Nodes: []string{peer}, Peers: d.by, Since: d.since,
				Title: "A load balancer at " + name(peer) + " sends the PROXY protocol",
				Why:   names(d.by) + " rejected its connections, so no node can connect through it.",
				Do:    proxyProtocol.do, Command: proxyProtocol.command,
			})
		}
	}
	return found
}

func failedHandshakes(e *evidence) (found []Finding) {
	// Skip stalls on links that also lose UDP or have a small MTU, because other checks report those.
	isBroken := func(l link) bool {
		return l.handshakeFailed() && !l.throughIngress() && (!stall.isIn(l.Error) || !l.UDP.Closed() && l.MTU == 0)
	}
	for _, b := range e.blame(isBroken) {
		l := b.links()[0]
		f := Finding{Result: Warn, Nodes: []string{b.Name}, Peers: namesOf(b.peers())}
		f.Title = "Handshakes fail between " + name(b.Name) + " and " + names(f.Peers)
		f.Why = name(l.from.Name) + " connects to " + name(l.dialed()) + ", but " + name(l.to.Name) + " does not respond there: " + text(l.Error) + "."
		f.Do, f.Command = "Find out which host has that address. On "+name(l.from.Name)+":", command("traceroute %s", hostOf(l.dialed()))
		f.adviseOn(l.Error)
		switch {
		case b.isRelayed():
			f.Why += " " + b.detour()
		case slices.ContainsFunc(b.links(), func(l link) bool { return l.to.err != nil }):
			f.Result = Fail
		default:
			f.Why += " Existing connections still work."
		}
		found = append(found, f)
	}
	return found
}

// stalledLeaves finds the leaves whose small packets arrive while their handshakes stall. Leaves have no UDP, so
// their MTU cannot be measured directly.
func stalledLeaves(e *evidence) (found []Finding) {
	stalls := make(map[*node][]*node) // by leaf, the peers with which it stalls
	proven := make(map[*node]bool)
	for _, l := range e.links {
		if l.from.Leaf && stall.isIn(l.Error) && slices.Contains(l.from.homes(), l.to.Name) {
			stalls[l.from] = append(stalls[l.from], l.to)
		}
		proven[l.from] = proven[l.from] || l.direct()
	}
	self := e.byName[e.self]
	for _, n := range e.nodes {
		peers := namesOf(stalls[n])
		if n.stalled && len(stalls[self]) == 0 {
			peers = append(peers, e.self)
		}
		if len(peers) == 0 || proven[n] || e.explained[n.Name] {
			continue
		}
		f := Finding{
			Result: Warn, Nodes: []string{n.Name}, Peers: peers, Title: "Large packets seem to be lost between " + name(n.Name) + " and " + names(peers),
			Why: "TCP connects and the leaf's heartbeats arrive, but handshakes stall. The cause is a path with a small MTU, or an overloaded link. " +
				"New connections and large messages hang, while the leaf is listed as alive.",
			Do: "Lower the MTU of the network interface on " + name(n.Name) + ":", Command: stall.command,
		}
		if n.stalled || n.self && !e.isAccepted() {
			f.Result = Fail
		}
		e.explained[n.Name] = true
		found = append(found, f)
	}
	return found
}
