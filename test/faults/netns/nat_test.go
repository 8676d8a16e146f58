//go:build integration && linux

package netns

import (
	"testing"

	"github.com/parley-mesh/parley/test/tools/harness"
)

// A command joins from behind NAT for one call, and an agent there becomes a leaf.
func TestBehindNAT(t *testing.T) {
	t.Parallel()
	w := newInternet(t, 4)
	laptop, _ := w.behindNAT("edge")
	hub, hub2 := w.hubs()

	alice := laptop.machine("alice")
	alice.Parley("send", "--join", seed, "--identity", "alice", "hub2", "from a laptop").End(0)
	hub2.inbox.Await("from a laptop")
	alice.Parley("request", "--join", seed, "--identity", "alice", "--topic", "echo", "@at-hub2", "job").End(0)

	edge := laptop.start("--join", seed)
	bothWays(edge, hub)
	edge.wantLeaf()
}

// Operations that need a reply from every node still work when one node is behind NAT.
func TestNATDoesNotHarmOthers(t *testing.T) {
	t.Parallel()
	w := newInternet(t, 4)
	laptop, _ := w.behindNAT("edge")
	hub, hub2 := w.hubs()
	edge := laptop.start("--join", seed)
	meet(hub, hub2, edge)
	atHub2, atEdge := hub2.subscribe("news"), edge.subscribe("news")

	for _, round := range []string{"old-key", "new-key"} {
		hub.Parley("publish", "news", "queued-"+round).End(0)
		hub.Parley("publish", "--acked", "news", "acked-"+round).End(0)
		for _, body := range []string{"queued-" + round, "acked-" + round} {
			atHub2.Await(body)
			atEdge.Await(body)
		}
		hub.Parley("broadcast", "--reliable", "reliable-"+round).End(0)
		edge.inbox.Await("reliable-" + round)
		hub.Parley("broadcast", "gossip-"+round).End(0)
		edge.inbox.Await("gossip-" + round)
		hub.Parley("groups").End(0)
		hub.Parley("keys", "rotate").End(0)
	}

	edge.Parley("send", "--outbox", "hub", "stored").End(0)
	hub.inbox.Await("stored")
	edge.mustCopy(hub)
}

// A node that advertises its router's address still becomes a leaf if the router forwards no port.
func TestAdvertisedNATWithoutPorts(t *testing.T) {
	t.Parallel()
	w := newInternet(t, 4)
	laptop, _ := w.behindNAT("edge")
	hub, _ := w.hubs()
	edge := laptop.start("--join", seed, "--advertise", publicIP)
	bothWays(edge, hub)
	edge.wantLeaf()
}

func TestTwoNATs(t *testing.T) {
	t.Parallel()
	w := newInternet(t, 6)
	laptop, _ := w.behindNAT("edge")
	laptop2, _ := w.behindNAT("edge2")
	w.hubs()
	edge, edge2 := laptop.start("--join", seed), laptop2.start("--join", seed)
	bothWays(edge, edge2)
	edge.wantLeaf()
	edge2.wantLeaf()
}

// A host switches between two routed networks, such as Wi-Fi and Ethernet, while its agent keeps running.
func TestAddressChangesUnderAnAgent(t *testing.T) {
	t.Parallel()
	w := newInternet(t, 3)
	hub, _ := w.hubs()
	edge := w.open("edge", openIP).start("--join", seed)
	meet(hub, edge)
	hub.mustEcho("edge", "before")
	edge.mustEcho("hub", "before")

	edge.at.renumber("10.77.3.9", w.router)
	edge.mustEcho("hub", "just after")
	hub.Until("the new address of edge", harness.Paced(func() bool {
		return hub.Members()["edge"].Addr == "10.77.3.9:7946"
	}))
	bothWays(edge, hub)
	edge.wantMember()
}
