//go:build integration && linux

package netns

import (
	"bytes"
	"fmt"
	"path/filepath"
	"strings"
	"testing"

	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/test/tools/harness"
)

// These addresses are fixed in every internet.
const (
	seed     = "10.77.1.2"  // the hub
	openIP   = "10.77.3.2"  // a host that is not behind NAT
	publicIP = "10.77.11.2" // the first NAT router
)

// An internet is a router with hosts that are connected directly or through NAT. As on the real Internet, private
// addresses are not routable.
type internet struct {
	t         *testing.T
	router    *station
	spare     []*harness.Host
	authority string
	nats      int
	publics   int
}

// A station is a host of an internet. Its interface to another station is named to-OTHER.
type station struct {
	*harness.Host
	net     *internet
	name    string
	program string // the parley binary; empty means the current build
}

// newInternet creates an internet with capacity for n stations besides the router. Each NAT counts as a station.
func newInternet(t *testing.T, n int) *internet {
	t.Helper()
	testwait.LongOnly(t)
	return newQuickInternet(t, n)
}

// newQuickInternet is like newInternet, but the test also runs in the short suite.
func newQuickInternet(t *testing.T, n int) *internet {
	t.Helper()
	w := &internet{t: t, spare: harness.QuickHosts(t, n+1, "iptables", "sysctl"), authority: filepath.Join(t.TempDir(), "ca")}
	newMachine(t).Parley("ca", "init", "--dir", w.authority).End(0)
	w.router = w.station("net")
	w.router.run("ip route add blackhole default")
	return w
}

// station returns a new, unconnected station.
func (w *internet) station(name string) *station {
	w.t.Helper()
	if len(w.spare) == 0 {
		w.t.Fatalf("no host left for station %s; pass a larger n to newInternet", name)
	}
	s := &station{Host: w.spare[0], net: w, name: name}
	w.spare = w.spare[1:]
	s.run("ip link del eth0")
	s.run("sysctl -qw net.ipv4.ip_forward=1")
	return s
}

// open returns a new station that all others can dial at ip.
func (w *internet) open(name, ip string) *station {
	w.t.Helper()
	s := w.station(name)
	s.wire(ip, w.router)
	return s
}

// behindNAT returns a new station and its NAT router. The Nth is at 192.168.N.2, behind 10.77.1N.2.
func (w *internet) behindNAT(name string) (inside, nat *station) {
	w.t.Helper()
	w.nats++
	nat = w.open(fmt.Sprint("nat", w.nats), fmt.Sprintf("10.77.1%d.2", w.nats))
	inside = w.station(name)
	inside.wire(fmt.Sprintf("192.168.%d.2", w.nats), nat)
	nat.masquerade()
	return inside, nat
}

// masquerade makes the station a NAT router that preserves ports and drops unsolicited traffic.
func (s *station) masquerade() {
	s.net.t.Helper()
	s.iptables("-t nat -A POSTROUTING -o to-net -j MASQUERADE")
	s.iptables("-A INPUT -i to-net -j DROP")
	s.iptables("-A FORWARD -m conntrack --ctstate INVALID -j DROP")
	s.iptables("-A FORWARD -i to-net -m conntrack --ctstate ESTABLISHED,RELATED,DNAT -j ACCEPT")
	s.iptables("-A FORWARD -i to-net -j DROP")
}

// publish forwards the NAT's port outer to port inner of a station.
func (s *station) publish(protocol string, outer int, to *station, inner int) {
	s.net.t.Helper()
	s.iptables("-t nat -A PREROUTING -i to-net -p %s --dport %d -j DNAT --to %s:%d", protocol, outer, to.IP, inner)
}

// wire connects the station at ip to its gateway, which gets the first address of that /24.
func (s *station) wire(ip string, gateway *station) {
	s.net.t.Helper()
	s.IP = ip
	s.run("ip link add to-%s type veth peer name to-%s netns %s", gateway.name, s.name, gateway.run("ip netns identify"))
	gateway.run("ip addr add %s/24 dev to-%s", s.gatewayIP(), s.name)
	gateway.run("ip link set to-%s up", s.name)
	s.run("ip link set to-%s up", gateway.name)
	s.renumber(ip, gateway)
}

func (s *station) gatewayIP() string { return s.IP[:strings.LastIndex(s.IP, ".")] + ".1" }

// renumber gives the station another address in the subnet of its gateway.
func (s *station) renumber(ip string, gateway *station) {
	s.net.t.Helper()
	s.IP = ip
	s.run("ip -4 addr flush dev to-%s", gateway.name)
	s.run("ip addr add %s/24 dev to-%s", ip, gateway.name)
	s.run("ip route replace default via %s", s.gatewayIP())
}

// run runs a command line, which it splits at spaces, and returns the output.
func (s *station) run(format string, args ...any) string {
	s.net.t.Helper()
	line := fmt.Sprintf(format, args...)
	words := strings.Fields(line)
	out, err := s.Command(words[0], words[1:]...).CombinedOutput()
	if err != nil {
		s.net.t.Fatalf("%s on %s: %v: %s", line, s.name, err, bytes.TrimSpace(out))
	}
	return string(bytes.TrimSpace(out))
}

// iptables changes the firewall, or skips the test if the kernel lacks a required module.
func (s *station) iptables(format string, args ...any) {
	s.net.t.Helper()
	(&host{Host: s.Host}).iptables(s.net.t, strings.Fields(fmt.Sprintf(format, args...))...)
}
