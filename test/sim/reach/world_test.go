//go:build integration

package reach

import (
	"fmt"
	"net/netip"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/internal/testutil/simnet"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/test/tools/internet"
)

func TestMain(m *testing.M) { os.Exit(testwait.Main(m)) }

// A world assigns addresses by number, so that a test can refer to an address before a machine has it.
type world struct{ *internet.World }

func simulate(t *testing.T, test func(*testing.T, *world)) {
	t.Parallel()
	internet.Simulate(t, func(t *testing.T, w *internet.World) {
		w.Seeds = []string{} // each test sets its own seeds
		test(t, &world{w})
	})
}

func seeds(all ...string) internet.Option { return func(c *parley.Config) { c.Seeds = all } }

func noIdentity(c *parley.Config) { c.Cluster.Security = nil }

// Site or server number i has the address public(i). All sites use the same private network.
func public(i int) netip.Addr { return netip.AddrFrom4([4]byte{198, 51, byte(i), 2}) }

func private(i int) netip.Prefix { return netip.MustParsePrefix(fmt.Sprintf("10.0.0.%d/24", i)) }

func gossip(ip netip.Addr) netip.AddrPort { return netip.AddrPortFrom(ip, cluster.DefaultPort) }

func seedAt(i int) internet.Option { return seeds(public(i).String()) }

func (w *world) host(addrs ...netip.Prefix) internet.Machine {
	return internet.Machine{Host: w.Net.AddHost(addrs...)}
}

func (w *world) server(i int) internet.Machine { return w.host(netip.PrefixFrom(public(i), 24)) }

func (w *world) site(i int) *simnet.Site {
	site := w.Net.AddSite(public(i), simnet.NATDrops)
	site.SetUplink(internet.Uplink)
	return site
}

func at(site *simnet.Site, i int) internet.Machine { return internet.At(site, private(i).String()) }

// cloud returns a machine with a 1:1 mapped public address. All such machines have the same private address.
func (w *world) cloud(i int) internet.Machine {
	m := at(w.site(i), 11)
	m.Site.SetHairpin(true)
	m.Site.Map(public(i), private(11).Addr())
	return m
}

func isLeaf(n *internet.Node) bool { return n.Cluster.Reach().Leaf }

func hasLogged(n *internet.Node, text string) bool { return strings.Contains(n.Log.String(), text) }

func hasSigned(n *internet.Node, ip netip.Addr) bool {
	return hasLogged(n, fmt.Sprintf(`at a mapped address" node=%s addr=%v`, n.Name(), gossip(ip)))
}

// wantTalk fails unless every node can reach every other within 20 s.
func (w *world) wantTalk(nodes ...*internet.Node) {
	w.T.Helper()
	for _, from := range nodes {
		for _, to := range nodes {
			w.Within(20*time.Second, from.Name()+" reaches "+to.Name(), func() bool { return from == to || from.Reaches(to) == nil })
		}
	}
}

func (w *world) wantNeverLeaves(nodes ...*internet.Node) {
	w.T.Helper()
	for _, n := range nodes {
		if isLeaf(n) || hasLogged(n, "this node is a leaf") {
			w.T.Errorf("%s has become a leaf", n.Name())
		}
	}
}

func (w *world) wantAddr(n *internet.Node, ip netip.Addr) {
	w.T.Helper()
	if n.Addr() != gossip(ip).String() {
		w.T.Errorf("%s advertises %s, want %v", n.Name(), n.Addr(), ip)
	}
}
