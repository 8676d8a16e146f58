//go:build integration

package paths

import (
	"fmt"
	"net/netip"
	"testing"
	"time"

	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/net/sockerr"
	"github.com/parley-mesh/parley/internal/testutil/simnet"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/test/tools/internet"
	"github.com/parley-mesh/parley/unicast"
)

// vpc starts members that know only their private addresses.
func vpc(w *world, count int) (site *simnet.Site, hosts []*simnet.Host) {
	site = w.Site(simnet.NATDrops)
	w.Seeds = []string{"10.0.0.1"}
	for i := 1; i <= count; i++ {
		hosts = append(hosts, w.Start(fmt.Sprint("s", i), internet.At(site, fmt.Sprintf("10.0.0.%d/24", i))).Host)
	}
	return site, hosts
}

func TestLoadBalancerLeadsToAllMembers(t *testing.T) {
	internet.Simulate(t, func(t *testing.T, w *world) {
		_, hosts := vpc(w, 3)
		door := netip.AddrPortFrom(w.NewPublic(), cluster.DefaultPort)
		w.Net.Balance(door, cluster.DefaultPort, hosts...)
		w.Seeds = []string{door.String()}
		a, _ := laptops(w, simnet.NATDrops, simnet.NATDrops)
		w.WantAllReached()
		for _, n := range w.Nodes {
			if n.Name() == a.Cluster.Reach().Homes[0] {
				n.Process.Kill()
				break
			}
		}
		time.Sleep(15 * time.Second)
		w.WantAllReached()
		if moves := a.Cluster.Reach().Moves; moves > 0 {
			t.Errorf("the leaf counted %d moves, want 0", moves)
		}
	})
}

func TestLaptopThatComesHomeFindsTheServerThere(t *testing.T) {
	internet.Simulate(t, func(t *testing.T, w *world) {
		home, cafe := w.Site(simnet.NATDrops), w.Site(simnet.NATDrops)
		inside := netip.MustParseAddrPort("192.168.1.2:7946")
		home.Forward(cluster.DefaultPort, inside)
		server := w.Start("server", internet.At(home, "192.168.1.2/24"))
		laptop := w.Start("laptop", internet.At(cafe, "192.168.1.77/24"))
		w.Settle()
		w.WantAllReached()
		laptop.Host.MoveTo(home, internet.Prefixes("192.168.1.10/24")...)
		w.Settle()
		w.WantAllReached()
		if way := laptop.WayTo(server); way.Addr != inside {
			t.Errorf("on the home network: got route %+v, want the private address", way)
		}
		laptop.Host.MoveTo(cafe, internet.Prefixes("192.168.1.77/24")...)
		time.Sleep(10 * time.Second)
		w.WantAllReached()
	})
}

// Nodes at two sites of one cluster have the same private addresses.
func TestOverlappingPrivateAddressesReachTheRightNode(t *testing.T) {
	internet.Simulate(t, func(_ *testing.T, w *world) {
		site, _ := vpc(w, 2)
		site.Forward(cluster.DefaultPort, netip.MustParseAddrPort("10.0.0.1:7946"))
		w.Seeds = []string{site.Public().String()}
		office := w.Site(simnet.NATDrops)
		w.Start("a", internet.At(office, "10.0.0.1/24"))
		w.Start("b", internet.At(office, "10.0.0.2/24"))
		w.Settle()
		w.WantAllReached()
		for from, to := range w.Pairs {
			transfer(w, from, to, 1)
		}
	})
}

func TestCloudMachineLearnsItsPublicAddress(t *testing.T) {
	internet.Simulate(t, func(t *testing.T, w *world) {
		first := w.Start("first", w.Cloud("10.0.0.4/24"))
		second := w.Start("second", w.Server())
		w.Settle()
		if got := friend.Of(first.Cluster).Router().OuterAddr(); got.Addr() != first.Public {
			t.Errorf("got %v, want %v", got, first.Public)
		}
		w.Must(second.Reaches(first))
	})
}

func TestUnresponsiveRelayDelaysARefusedDialOnlyBriefly(t *testing.T) {
	internet.Simulate(t, func(t *testing.T, w *world) {
		a, killed, unplugged := w.Start("a", w.Server()), w.Start("killed", w.Server()), w.Start("unplugged", w.Server())
		w.Settle()
		unplugged.Host.Power(false)
		killed.Process.Kill()
		begun := time.Now()
		_, err := a.Cluster.DialService(t.Context(), "killed", unicast.ServiceRep)
		if took := time.Since(begun); !sockerr.Refused(err) || took > 2100*time.Millisecond {
			t.Errorf("got %v after %v, want connection refused within 2.1s", err, took)
		}
	})
}

func TestBastionIsFoundAmongManyMembers(t *testing.T) {
	testwait.LongOnly(t)
	internet.Simulate(t, func(_ *testing.T, w *world) {
		site, _ := vpc(w, 2)
		inner := w.Nodes[1]
		site.Forward(cluster.DefaultPort, netip.MustParseAddrPort("10.0.0.1:7946"))
		w.Seeds = []string{site.Public().String()}
		for i := range 12 {
			w.Start(fmt.Sprint("server", i), w.Server())
		}
		w.Settle()
		for _, server := range w.Nodes[2:] {
			w.Must(server.Reaches(inner))
		}
	})
}

// Most of the members that the laptop could ask for a dial-back are at the site that it has left.
func TestMemberThatLeavesItsSiteSoonBecomesALeaf(t *testing.T) {
	testwait.LongOnly(t)
	internet.Simulate(t, func(_ *testing.T, w *world) {
		office, _ := vpc(w, 8)
		office.Forward(cluster.DefaultPort, netip.MustParseAddrPort("10.0.0.1:7946"))
		laptop := w.Start("laptop", internet.At(office, "10.0.0.77/24"))
		w.Seeds = []string{office.Public().String()}
		server := w.Start("server", w.Server())
		w.Settle()
		w.Must(laptop.Reaches(server))

		laptop.Host.MoveTo(w.Site(simnet.NATDrops), internet.Prefixes("10.0.0.78/24")...)
		w.Within(8*time.Second, "the laptop has a home", func() bool { return len(laptop.Cluster.Reach().Homes) > 0 })
		w.WantAllReached()
	})
}
