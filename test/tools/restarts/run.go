package restarts

import (
	"net/netip"
	"slices"
	"time"
)

// Node is the model of one machine. Run changes it while the machine's node is down.
type Node struct {
	Index int
	Name  string
	Addr  netip.AddrPort
	Leaf  bool
	Seeds []netip.AddrPort // none with Discovery; with an invitation, the seeds in it

	runs  bool
	known []netip.AddrPort // the last known addresses of the members
}

// Driver runs the nodes of a case.
type Driver interface {
	// Start starts a node, and reports false if it has exited because no seed answered.
	Start(*Node) bool
	Stop(*Node, Stop)
	Wipe(*Node)

	// Readdress is called after the nodes' addresses have changed.
	Readdress(all []*Node)
	Sleep(time.Duration)

	// AwaitUnited fails the test unless the nodes list exactly each other within the limit.
	AwaitUnited(nodes []*Node, limit time.Duration)
}

// Nodes returns the machines of a case. They get consecutive IP addresses, starting at first.
func (c Case) Nodes(first netip.AddrPort) (nodes []*Node) {
	for i, ip := 0, first.Addr(); i < c.Size; i, ip = i+1, ip.Next() {
		name := "n" + string(rune('1'+i))
		nodes = append(nodes, &Node{Index: i, Name: name, Addr: netip.AddrPortFrom(ip, first.Port()), Leaf: c.Setup.HasLeaf() && i == c.Size-1})
	}
	for i, n := range nodes {
		switch {
		case c.Setup == List:
			for _, seed := range nodes {
				n.Seeds = append(n.Seeds, seed.Addr)
			}
		case c.Setup == Discovery, i == 0:
		case c.Setup == Chain:
			n.Seeds = []netip.AddrPort{nodes[i-1].Addr}
		default:
			n.Seeds = []netip.AddrPort{first}
		}
	}
	return nodes
}

// Run runs the case, and returns how many times it checked that the cluster reunited. It returns early if a step
// leaves the nodes unable to find each other.
func (c Case) Run(d Driver, nodes []*Node) (checked int) {
	for _, n := range nodes {
		n.runs = d.Start(n)
	}
	d.AwaitUnited(nodes, 15*time.Second)
	unused := nodes[len(nodes)-1].Addr.Addr()
	for _, e := range c.Events {
		for _, step := range e.Who.Steps(c.Size) {
			d.Sleep(3 * time.Second) // the nodes store what they have learned
			running := runningOf(nodes)
			for _, n := range running {
				n.known = n.known[:0]
				for _, other := range running {
					if !other.Leaf { // including its own address, which another node may take
						n.known = append(n.known, other.Addr)
					}
				}
			}
			var down []*Node
			for _, i := range step {
				down = append(down, nodes[i])
			}
			c.stop(d, down, e)
			unused = readdress(down, e.Where, unused)
			d.Readdress(nodes)
			d.Sleep(e.Pause)
			start(d, down)
			if !c.canReunite(runningOf(nodes)) {
				return checked
			}
			running = runningOf(nodes)
			if len(running) < len(nodes) {
				// The member lists must also drop the nodes that stay down, which takes longer if most have crashed.
				d.AwaitUnited(running, time.Minute)
				return checked + 1
			}
			d.AwaitUnited(nodes, e.Limit())
			checked++
		}
	}
	return checked
}

func runningOf(nodes []*Node) []*Node {
	return slices.DeleteFunc(slices.Clone(nodes), func(n *Node) bool { return !n.runs })
}

func (c Case) stop(d Driver, nodes []*Node, e Event) {
	for _, n := range nodes {
		d.Stop(n, e.Stop)
		n.runs = false
		if e.Wiped {
			d.Wipe(n)
		}
		// Without a data directory, an invited node stores the members with its identity.
		if e.Wiped || !c.DataDir && !c.Setup.IsInvited() {
			n.known = nil
		}
	}
}

// readdress changes the addresses of nodes. It allocates new IP addresses after last, and returns the highest one in
// use.
func readdress(nodes []*Node, where Where, last netip.Addr) netip.Addr {
	first := nodes[0].Addr
	for i, n := range nodes {
		switch {
		case where == NewPort:
			n.Addr = netip.AddrPortFrom(n.Addr.Addr(), n.Addr.Port()+1)
		case where == NewIP:
			last = last.Next()
			n.Addr = netip.AddrPortFrom(last, n.Addr.Port())
		case where == Swapped && i == len(nodes)-1:
			n.Addr = first
		case where == Swapped:
			n.Addr = nodes[i+1].Addr
		}
	}
	return last
}

// start starts the nodes. Like a supervisor, it restarts those that exit, until a round starts no new node.
func start(d Driver, nodes []*Node) {
	for progress := true; progress; {
		progress = false
		for _, n := range nodes {
			if !n.runs && d.Start(n) {
				n.runs, progress = true, true
			}
		}
	}
}

// canReunite reports whether the nodes' seeds and known addresses connect all of them.
func (c Case) canReunite(nodes []*Node) bool {
	if len(nodes) == 0 {
		return false
	}
	dials := func(from, to *Node) bool {
		return !to.Leaf && (c.Setup == Discovery || slices.Contains(from.Seeds, to.Addr) || slices.Contains(from.known, to.Addr))
	}
	found := []*Node{nodes[0]}
	for i := 0; i < len(found); i++ {
		for _, n := range nodes {
			if !slices.Contains(found, n) && (dials(found[i], n) || dials(n, found[i])) {
				found = append(found, n)
			}
		}
	}
	return len(found) == len(nodes)
}
