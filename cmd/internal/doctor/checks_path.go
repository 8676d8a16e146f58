package doctor

import (
	"fmt"
	"slices"
	"time"

	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/internal/text/display"
)

// This file checks for paths that work but have a small MTU or high latency.

// smallMTUs finds paths that lose full-size UDP packets. If a status query has stalled on such a path, TCP is
// affected too.
func smallMTUs(e *evidence) (found []Finding) {
	for _, b := range e.blame(func(l link) bool { return l.MTU > 0 }) {
		mtu := max(cluster.MinMTU, slices.MinFunc(b.links(), func(a, b link) int { return a.MTU - b.MTU }).MTU)
		peers := namesOf(b.peers())
		f := Finding{
			Result: Warn, Nodes: []string{b.Name}, Peers: peers,
			Title: fmt.Sprintf("Packets over %d bytes are lost between %s and %s", mtu, name(b.Name), names(peers)),
			Why: "Small UDP probes get a reply, but full-size ones do not: the path has a small MTU, as in a tunnel, and drops fragments. " +
				"Large best-effort broadcasts and bursts of changes arrive seconds late.",
			Do:      "Allow IP fragments, or restart every agent with smaller packets:",
			Command: fmt.Sprintf("parley agent --mtu %d", mtu),
		}
		stalled := []*node{b.node}
		if b.self {
			stalled = b.peers()
		}
		for _, n := range stalled {
			if !n.timedOut() {
				continue
			}
			e.explained[n.Name] = true
			f.Result = Fail
			f.Why = "Small UDP probes get a reply, but full-size ones do not, and the status query has stalled: the path has a small MTU, " +
				"and path MTU discovery fails. Handshakes and large messages hang, while the nodes are listed as alive."
			f.Do = fmt.Sprintf("Lower the MTU of the network interface on %s. Gossip may also need --mtu %d on every agent.", name(b.Name), mtu)
			f.Command = fmt.Sprintf("ip link set dev DEVICE mtu %d", mtu)
		}
		found = append(found, f)
	}
	return append(found, stalledLeaves(e)...)
}

const (
	// highRTT is the round-trip time above which failed peers are detected later than on a LAN.
	highRTT = 400 * time.Millisecond

	// Round trips until the first response: for a running agent, and for a command that has to join first.
	firstCallTrips = 4
	joinCallTrips  = 12

	defaultTimeout = 5 * time.Second // the commands' default --timeout
)

// latency returns the link's round-trip time, ignoring a single slow probe.
func (l link) latency() time.Duration { return min(l.RTT, l.Median) }

func highLatencyLinks(e *evidence) []Finding {
	var longest time.Duration
	f := Finding{Result: Note}
	note := func(far *node, peers []*node, links []link) {
		f.Nodes, f.Peers = append(f.Nodes, far.Name), append(f.Peers, namesOf(peers)...)
		for _, l := range links {
			longest = max(longest, min(l.latency(), time.Minute))
		}
	}
	for _, b := range e.blame(func(l link) bool { return l.latency() >= highRTT && !l.from.Leaf }) {
		note(b.node, b.peers(), b.links())
	}
	// Attribute a leaf's latency to the leaf. e.blame would pick the few members that many distant leaves share.
	for _, l := range e.links {
		if l.latency() >= highRTT && l.from.Leaf && !slices.Contains(f.Nodes, l.to.Name) {
			note(l.from, []*node{l.to}, []link{l})
		}
	}
	if len(f.Nodes) == 0 {
		return nil
	}
	longest = longest.Round(50 * time.Millisecond)
	f.Title = fmt.Sprintf("%s on a high-latency link to %s: a round trip takes %s", subject(f.Nodes, "is", "are"), names(f.Peers), display.Duration(longest))
	f.Why = fmt.Sprintf("The link has high latency, or a transfer has saturated it. Nodes adapt to that, but a first request takes %s, "+
		"a command with --join up to %s, and the default timeout is %s.",
		display.Duration(firstCallTrips*longest), display.Duration(joinCallTrips*longest), display.Duration(defaultTimeout))
	f.Do = "Increase the timeout for commands that use this link:"
	f.Command = fmt.Sprintf("export PARLEY_TIMEOUT=%.0fs", (2*defaultTimeout + joinCallTrips*longest).Seconds())
	return []Finding{f}
}
