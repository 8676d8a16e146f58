//go:build integration && linux

package netns

import (
	"fmt"
	"os"
	"strconv"
	"strings"
	"time"

	"github.com/parley-mesh/parley/test/tools/harness"
)

// public returns a new station with a non-private address. Nodes take that into account when they choose a witness or
// a home.
func (w *internet) public(name string) *station {
	w.t.Helper()
	w.publics++
	return w.open(name, fmt.Sprintf("198.18.%d.2", w.publics))
}

// natSite is a NAT router with a public address, and a switch behind it.
type natSite struct {
	*station
	subnet string // such as 192.168.1
}

// natSite creates a site, whose router counts as a station.
func (w *internet) natSite(name, subnet string) *natSite {
	w.t.Helper()
	s := &natSite{w.public(name), subnet}
	s.run("ip link add lan type bridge")
	s.run("ip addr add %s.1/24 dev lan", subnet)
	s.run("ip link set lan up")
	s.masquerade()
	return s
}

// add returns a new station at the site, whose address ends in number.
func (s *natSite) add(name string, number int) *station {
	s.net.t.Helper()
	inside := s.net.station(name)
	s.plug(inside, number)
	return inside
}

// plug connects a station to the site's switch.
func (s *natSite) plug(inside *station, number int) {
	s.net.t.Helper()
	inside.run("ip link add to-%s type veth peer name to-%s netns %s", s.name, inside.name, s.run("ip netns identify"))
	s.run("ip link set to-%s master lan up", inside.name)
	inside.run("ip link set to-%s up", s.name)
	inside.renumber(fmt.Sprint(s.subnet, ".", number), s.station)
}

// laptop returns a new station behind a dedicated router, which also counts as a station. All laptops have the same
// private address.
func (w *internet) laptop(name string) (*station, *natSite) {
	w.t.Helper()
	router := w.natSite(name+"-nat", "192.168.1")
	return router.add(name, 10), router
}

// cloud returns a new station and the public address that is mapped to it. Its gateway also counts as a station. All
// cloud machines have the same private address.
func (w *internet) cloud(name string) (machine *station, mapped string) {
	w.t.Helper()
	gateway := w.natSite(name+"-vpc", "10.0.0")
	machine = gateway.add(name, 4)
	gateway.iptables("-t nat -A PREROUTING -d %s -j DNAT --to %s", gateway.IP, machine.IP)

	// The public address also works from inside.
	gateway.run("ip link set to-%s type bridge_slave hairpin on", name)
	gateway.iptables("-t nat -A POSTROUTING -s %s -m conntrack --ctstate DNAT -j SNAT --to %s", machine.IP, gateway.IP)
	return machine, gateway.IP
}

// These iptables rules change the behavior of a site's NAT router.
const (
	natDrops   = "-I INPUT -i to-net -j DROP"
	natRejects = "-I INPUT -i to-net -p tcp --syn -j REJECT --reject-with tcp-reset"
	natAccepts = "-I INPUT -i to-net -p tcp --syn -j ACCEPT" // the router's own TCP stack sends the reset
	natRandom  = "-t nat -I POSTROUTING -o to-net -j MASQUERADE --random-fully"
)

// delay adds latency to everything that senders, which are neighbors of the router, send. It may be called once per
// internet.
func (w *internet) delay(by time.Duration, senders ...*station) {
	w.t.Helper()
	if _, err := os.Stat(tunDevice); err != nil {
		w.t.Skipf("no TUN devices here: %v", err)
	}
	harness.Launch(w.t, harness.Self(w.t, w.router.Host, "delay", by)).Await("ready")
	w.router.run("ip link set slow up")
	w.router.run("sysctl -qw net.ipv4.conf.all.rp_filter=0 net.ipv4.conf.slow.rp_filter=0")
	w.router.run("ip route add default dev slow table 77")
	for _, s := range senders {
		w.router.run("ip rule add iif to-%s lookup 77", s.name)
	}
}

// throttle limits what the station sends to the internet.
func (s *station) throttle(bytesPerSecond int) {
	s.net.t.Helper()
	args := fmt.Sprintf("qdisc add dev to-net root tbf rate %dbps burst 8k latency 100ms", bytesPerSecond)
	if out, err := s.Command("tc", strings.Fields(args)...).CombinedOutput(); err != nil {
		s.net.t.Skipf("no rate limits here: %v: %s", err, out)
	}
}

// carries copies a file between two peers and reports whether s received a significant part of it from the internet.
func (s *station) carries(from, to *peer) bool {
	s.net.t.Helper()
	before := s.received()
	from.mustCopy(to)
	return s.received()-before > fileSize/10
}

// received returns the number of bytes that s has received from the internet.
func (s *station) received() int {
	s.net.t.Helper()
	n, err := strconv.Atoi(s.run("cat /sys/class/net/to-net/statistics/rx_bytes"))
	if err != nil {
		s.net.t.Fatal(err)
	}
	return n
}
