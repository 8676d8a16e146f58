package doctor

import (
	"fmt"
	"net/netip"
	"slices"

	"github.com/parley-mesh/parley/internal/monitor/status"
)

// An obstacle describes why other nodes cannot dial a node, and how to fix that. Leaves and members get the same
// diagnosis.
type obstacle struct {
	kind    string // completes "NODE is a leaf" and "NODE cannot be dialed"
	why     string
	do      string // the remedy; starts in lower case, to continue a sentence
	command string
}

// obstacleOf determines why n cannot be dialed. n.Reach must not be nil.
func obstacleOf(n *node) obstacle {
	r, back := n.Reach, n.Reach.DialBack
	switch {
	case r.Forced && isBehindProxy(r.Reason):
		return obstacle{": it dials through a proxy", "It was started with --proxy.", "let it and the members dial each other, and restart it with:", "parley agent --proxy="}
	case r.Forced:
		return obstacle{" by configuration", "It was started with --leaf.", "restart it with:", "parley agent --leaf=auto"}
	case isSeenAsIngress(n):
		return obstacle{
			": it connects through a tunnel or load balancer", "Members see only that intermediate address, so they cannot dial it back.",
			"put it on a network shared with the members, and use a member's own address as its seed:", "parley agent --retry-join HOST:PORT",
		}
	case r.Bound.Addr().IsLoopback() && (back == nil || !back.SeenAs.IsLoopback()):
		return onLoopback(r)
	case back == nil:
		return obstacle{"", "The reason: " + text(r.Reason) + ".", "find out why members cannot dial it:", command("parley doctor %s", n.Name)}
	case back.Reached:
		return obstacle{
			" that can be dialed again", names(back.By) + " has just reached it at " + name(r.Addr.String()) + ".",
			"wait up to ten minutes for its next check, or restart it with:", "parley agent --leaf=false",
		}
	}

	var o obstacle
	switch {
	case back.Instead.IsValid(), !back.Translated && back.SeenAs != r.Addr.Addr():
		o = wrongAddress(r)
	case back.Translated:
		o = behindNAT(r)
	default:
		o = behindFirewall(n)
	}
	o.why = fmt.Sprintf("%s could not dial %s: %s. %s", names(back.By), name(r.Addr.String()), text(back.Error), o.why)
	return o
}

// isSeenAsIngress reports whether n dials members through a tunnel or load balancer, which hides n's own address from
// them.
func isSeenAsIngress(n *node) bool {
	back := n.Reach.DialBack
	if back == nil || back.Reached {
		return false
	}
	return slices.ContainsFunc(n.Links, func(l status.Link) bool {
		at, err := netip.ParseAddrPort(l.At)
		if err != nil || !slices.Contains(back.By, l.Peer) {
			return false
		}
		seenInside := back.Translated && back.SeenAs.IsPrivate() && !isPrivate(l.At)
		return at.Addr().IsLoopback() || at.Addr() == back.SeenAs || back.SeenAs.IsLoopback() || seenInside
	})
}

func onLoopback(r *status.Reach) obstacle {
	o := obstacle{
		kind: ": it listens only on loopback", why: "Other machines cannot connect to " + name(r.Bound.String()) + ".",
		do: "restart it with:", command: "parley agent --bind 0.0.0.0:7946",
	}
	if back := r.DialBack; back != nil && back.Translated {
		o.why += " It is also behind NAT: its connections come from " + name(back.SeenAs.String()) + "."
		o.do = "publish its port 7946 on the NAT under the same number, for TCP and UDP, and restart it with:"
	}
	return o
}

func wrongAddress(r *status.Reach) obstacle {
	back := r.DialBack
	right := netip.AddrPortFrom(back.SeenAs, r.Bound.Port())
	o := obstacle{
		kind: ": it advertises the wrong address", why: "Its connections come from " + name(back.SeenAs.String()) + ".",
		do: "restart it with:", command: "parley agent --advertise " + addressWord(right),
	}
	switch {
	case back.Translated && !r.Foreign && r.Addr.Port() == r.Bound.Port():
		o.kind = ": it has not started using its published port yet"
		o.do = "wait up to ten minutes for its next check. If it has --advertise, remove that flag or restart it with:"
	case back.Translated:
		o.kind = ": it does not advertise its published port"
	case r.Foreign:
		o.kind = ": no interface has its address"
	}
	if back.Instead.IsValid() {
		o.why += " A dial to " + name(back.Instead.String()) + " succeeded."
	} else if !r.Bound.Addr().IsUnspecified() {
		o.command = "parley agent --bind " + addressWord(right) + " --advertise " + addressWord(right)
	}
	return o
}

func behindNAT(r *status.Reach) obstacle {
	router := r.DialBack.SeenAs
	o := obstacle{
		kind: ": it is behind NAT", why: "Its connections come from " + name(router.String()) + ", which is not the address of any of its interfaces.",
		do:      fmt.Sprintf("publish its port %d on the NAT, for TCP and UDP. It detects that within ten minutes. If the public port number differs, restart it with that number as PORT:", r.Bound.Port()),
		command: "parley agent --advertise " + hostWord(router) + ":PORT",
	}
	if r.Addr.Addr() == router {
		o.kind = ": its port is not published under the advertised number"
		o.why = fmt.Sprintf("The address correctly belongs to the router or container host, but port %d there is not forwarded to the node.", r.Addr.Port())
	}
	return o
}

func behindFirewall(n *node) obstacle {
	r := n.Reach
	program := "iptables"
	if r.Addr.Addr().Is6() {
		program = "ip6tables"
	}
	o := obstacle{
		kind:    ": a firewall blocks its port",
		why:     "The address is correct and there is no NAT in between, so a firewall on or in front of that host filters inbound traffic.",
		do:      fmt.Sprintf("open port %d for TCP and UDP. With iptables, on %s:", r.Bound.Port(), name(n.Name)),
		command: fmt.Sprintf("%s -I INPUT -p tcp --dport %d -j ACCEPT && %[1]s -I INPUT -p udp --dport %[2]d -j ACCEPT", program, r.Bound.Port()),
	}
	if r.Addr.Port() != r.Bound.Port() {
		o.why += fmt.Sprintf(" It also advertises port %d, but listens on %d.", r.Addr.Port(), r.Bound.Port())
	}
	return o
}

// hostWord formats an IP address for a shell, so that a port can be appended. It omits the zone, which is untrusted
// text from another node.
func hostWord(ip netip.Addr) string {
	switch {
	case ip.Is6():
		return "'[" + ip.WithZone("").String() + "]'"
	case ip.Is4():
		return ip.String()
	}
	return "HOST"
}

func addressWord(addr netip.AddrPort) string {
	return fmt.Sprint(hostWord(addr.Addr()), ":", addr.Port())
}
