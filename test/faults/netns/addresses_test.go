//go:build integration && linux

package netns

import (
	"testing"
	"time"

	"github.com/parley-mesh/parley/test/tools/harness"
)

// A server joins a cloud machine that does not know its mapped public address.
func TestCloudSeed(t *testing.T) {
	t.Parallel()
	w := newQuickInternet(t, 3)
	machine, mapped := w.cloud("cloud")
	cloud := machine.start()
	server := w.public("server").start("--join", mapped)
	allAnswer(server, cloud)
	cloud.wantMember()
	server.wantMember()
}

// Both cloud machines are homes, so a laptop survives the loss of the first. All nodes have the same seeds.
func TestSecondCloudTakesOver(t *testing.T) {
	t.Parallel()
	w := newInternet(t, 6)
	machine1, mapped1 := w.cloud("first")
	machine2, mapped2 := w.cloud("second")
	laptop, _ := w.laptop("edge")
	seeds := []string{"--retry-join", mapped1, "--retry-join", mapped2}
	first, second := machine1.start(seeds...), machine2.start(seeds...)
	meet(first, second)
	edge := laptop.start(seeds...)
	allAnswer(first, second, edge)

	first.Kill()
	second.WaitStatus("failed", "first")
	edge.awaitAnswer(second)
	bothWays(edge, second)
}

// A guest cannot dial the private address of the only server. The cluster must not come to depend on the guest.
func TestGuestDoesNotTurnSeedIntoLeaf(t *testing.T) {
	t.Parallel()
	w := newInternet(t, 5)
	machine, mapped := w.cloud("cloud")
	laptop, _ := w.laptop("edge")
	cloud := machine.start()
	edge := laptop.start("--retry-join", mapped)
	guest := w.public("guest").start("--retry-join", mapped)
	meet(cloud, edge, guest)

	// A member checks within two minutes whether it can be dialed. Success leaves no trace to wait for.
	time.Sleep(2 * time.Minute)
	cloud.wantMember()
	guest.Kill()
	cloud.WaitStatus("failed", "guest")
	bothWays(edge, cloud)
}

// The first node starts while only docker0 has an address, and switches address when the real network comes up.
func TestBootWithDocker0(t *testing.T) {
	t.Parallel()
	w := newInternet(t, 3)
	office, booting := w.natSite("office", "10.1.0"), w.station("first")
	booting.run("ip link del decoy0")
	booting.run("ip link add docker0 type bridge")
	booting.run("ip addr add 172.17.0.1/16 dev docker0")
	booting.run("ip link set docker0 up")
	first := booting.start()
	if first.Addr != "172.17.0.1:7946" {
		t.Fatalf("first starts at %s, want the address of docker0", first.Addr)
	}

	office.plug(booting, 12)
	first.Until("it advertises its office address", harness.Paced(func() bool {
		return first.Members()["first"].Addr == booting.IP+":7946"
	}))
	second := office.add("second", 13).start("--join", booting.IP)
	bothWays(second, first)
	first.wantMember()
}

// A laptop joins through a forwarded port that works only from outside, and then moves into the server's LAN.
func TestLaptopMovesIntoServersLAN(t *testing.T) {
	t.Parallel()
	w := newInternet(t, 4)
	house, cafe := w.natSite("house", "192.168.1"), w.natSite("cafe", "192.168.7")
	server := house.add("server", 5).start()
	house.publish("tcp", 7946, server.at, 7946)
	edge := cafe.add("edge", 10).start("--retry-join", house.IP)
	allAnswer(edge, server)

	edge.at.run("ip link del to-cafe")
	house.plug(edge.at, 20)
	edge.awaitAnswer(server)
	server.awaitAnswer(edge)
	bothWays(edge, server)
}

// Three members share one public address, which distributes connections round-robin.
func TestLoadBalancerAsSeed(t *testing.T) {
	t.Parallel()
	w := newInternet(t, 7)
	vpc, house := w.natSite("vpc", "10.0.0"), w.natSite("house", "192.168.1")
	s1 := vpc.add("s1", 11).start()
	s2 := vpc.add("s2", 12).start("--join", s1.Addr)
	s3 := vpc.add("s3", 13).start("--join", s1.Addr)
	for i, backend := range []*peer{s1, s2, s3} {
		// Each rule sees only the connections that earlier rules did not match.
		vpc.iptables("-t nat -A PREROUTING -i to-net -p tcp --dport 7946 -m statistic --mode nth --every %d --packet 0 -j DNAT --to %s", 3-i, backend.at.IP)
	}
	a := house.add("a", 10).start("--retry-join", vpc.IP)
	b := house.add("b", 11).start("--retry-join", vpc.IP)
	allAnswer(a, b, s1, s2, s3)
}
