package harness

import (
	"bytes"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/parley-mesh/parley/internal/testutil/testwait"
)

// decoy is an address that every host has on a dead-end interface, like a container or VPN interface. A node must not
// advertise it.
const decoy = "192.168.99.1"

// A Host is a network namespace with one interface to a bridge, which is also its default route. The bridge has a
// separate namespace, so the machine's firewall does not affect it.
type Host struct {
	Name string // h1 and so on
	IP   string // its IPv4 address
	IP6  string // its IPv6 address, after [Host.AddIPv6]

	t      testing.TB
	ns     string
	bridge string // namespace of the bridge
}

var networks atomic.Int32

// Hosts creates a network of n hosts: h1 at 10.77.0.1, h2 at 10.77.0.2 and so on. It skips the test unless it runs as
// root on Linux, with iproute2 and the named tools. Everything is removed when the test ends.
func Hosts(t testing.TB, n int, tools ...string) []*Host {
	t.Helper()
	testwait.LongOnly(t) // real partitions take real time
	return QuickHosts(t, n, tools...)
}

// QuickHosts is [Hosts] for a test that takes only seconds, and so also runs among the heavy tests.
func QuickHosts(t testing.TB, n int, tools ...string) []*Host {
	t.Helper()
	testwait.Heavy(t)
	if os.Geteuid() != 0 {
		t.Skip("network namespaces need root, and Linux")
	}
	for _, tool := range append([]string{"ip", "bridge"}, tools...) {
		if _, err := exec.LookPath(tool); err != nil {
			t.Skipf("no %s here: %v", tool, err)
		}
	}
	prefix := fmt.Sprintf("parley%d-%d-", os.Getpid(), networks.Add(1))
	bridge := prefix + "bridge"
	if out, err := exec.Command("ip", "netns", "add", bridge).CombinedOutput(); err != nil {
		t.Skipf("no network namespaces here: %v: %s", err, bytes.TrimSpace(out))
	}
	t.Cleanup(func() { tool(t, "ip", "netns", "del", bridge) })
	tool(t, "ip", "-n", bridge, "link", "add", "br0", "type", "bridge")
	tool(t, "ip", "-n", bridge, "link", "set", "br0", "up")

	var hosts []*Host
	for i := 1; i <= n; i++ {
		name := fmt.Sprintf("h%d", i)
		h := &Host{Name: name, IP: fmt.Sprintf("10.77.0.%d", i), IP6: fmt.Sprintf("fd77::%d", i), t: t, ns: prefix + name, bridge: bridge}
		tool(t, "ip", "netns", "add", h.ns)
		t.Cleanup(func() { tool(t, "ip", "netns", "del", h.ns) })
		tool(t, "ip", "-n", h.ns, "link", "set", "lo", "up")
		h.configure("link add decoy0 type veth peer name decoy1")
		h.configure("addr add " + decoy + "/24 dev decoy0")
		h.configure("link set decoy0 up")
		h.configure("link set decoy1 up")
		h.configure("link add eth0 type veth peer name " + name + " netns " + bridge)
		tool(t, "ip", "-n", bridge, "link", "set", name, "master", "br0", "up")
		h.configure("link set eth0 up")
		h.Move(h.IP)
		hosts = append(hosts, h)
	}
	return hosts
}

// configure runs ip(8) inside the host.
func (h *Host) configure(args string) {
	h.t.Helper()
	tool(h.t, "ip", append([]string{"-n", h.ns}, strings.Fields(args)...)...)
}

// Command returns a command that runs on the host, or in the test's namespace if h is nil. Signals go directly to the
// program.
func (h *Host) Command(name string, args ...string) *exec.Cmd {
	if h == nil {
		return exec.Command(name, args...)
	}
	return exec.Command("ip", append([]string{"netns", "exec", h.ns, name}, args...)...)
}

// Move changes the host's IPv4 address to ip.
func (h *Host) Move(ip string) {
	h.t.Helper()
	h.IP = ip
	h.configure("-4 addr flush dev eth0")
	h.configure("addr add " + ip + "/24 dev eth0")
	h.configure("route add default via 10.77.0.254")
}

// AddIPv6 gives the host its IPv6 address. Drop, Lose and Reset filter only IPv4, so nodes can then bypass them.
func (h *Host) AddIPv6() {
	h.t.Helper()
	h.configure("-6 addr add " + h.IP6 + "/64 dev eth0 nodad")
}

// Isolate makes the bridge silently drop traffic between isolated hosts. A host that is not isolated still reaches
// all of them.
func (h *Host) Isolate(isolated bool) {
	h.t.Helper()
	state := "off"
	if isolated {
		state = "on"
	}
	tool(h.t, "bridge", "-n", h.bridge, "link", "set", "dev", h.Name, "isolated", state)
}

// Unplug takes the host's link down if out is true, and brings it up otherwise.
func (h *Host) Unplug(out bool) {
	h.t.Helper()
	state := "up"
	if out {
		state = "down"
	}
	tool(h.t, "ip", "-n", h.bridge, "link", "set", h.Name, state)
}

// Drop adds or removes a firewall rule that silently drops packets from another host. It requires iptables, see
// Hosts.
func (h *Host) Drop(from *Host, drop bool) {
	h.t.Helper()
	edit := "-D"
	if drop {
		edit = "-A"
	}
	tool(h.t, "ip", "netns", "exec", h.ns, "iptables", "-w", edit, "INPUT", "-s", from.IP, "-j", "DROP")
}

// Lose makes the host's firewall randomly drop the given fraction of incoming packets, until Calm. It skips the test
// if the firewall cannot do that. It requires iptables, see Hosts.
func (h *Host) Lose(share float64) {
	h.t.Helper()
	h.addRandomRule(share, "-p", "all", "-j", "DROP")
}

// Reset is like Lose, but answers TCP packets with a reset. The remote side's connection closes, and this host
// notices only later.
func (h *Host) Reset(share float64) {
	h.t.Helper()
	h.addRandomRule(share, "-p", "tcp", "-j", "REJECT", "--reject-with", "tcp-reset")
}

// Hits returns the number of packets that Drop and Lose have dropped, and the number that Reset has rejected.
func (h *Host) Hits() (dropped, reset int) {
	h.t.Helper()
	out, err := h.Command("iptables", "-w", "-nvxL", "INPUT").Output()
	if err != nil {
		h.t.Fatalf("iptables: %v", err)
	}
	for line := range strings.Lines(string(out)) {
		var n int
		var bytes, target string
		if _, err := fmt.Sscan(line, &n, &bytes, &target); err != nil {
			continue // a header line
		}
		switch target {
		case "DROP":
			dropped += n
		case "REJECT":
			reset += n
		}
	}
	return dropped, reset
}

// Calm removes all rules that Drop, Lose and Reset have added.
func (h *Host) Calm() {
	h.t.Helper()
	tool(h.t, "ip", "netns", "exec", h.ns, "iptables", "-w", "-F", "INPUT")
}

func (h *Host) addRandomRule(share float64, rule ...string) {
	h.t.Helper()
	args := append([]string{"-w", "-A", "INPUT", "!", "-i", "lo", "-m", "statistic", "--mode", "random", "--probability", fmt.Sprint(share)}, rule...)
	if out, err := h.Command("iptables", args...).CombinedOutput(); err != nil {
		h.t.Skipf("the firewall does nothing by chance here: %v: %s", err, bytes.TrimSpace(out))
	}
}

// tool runs a command, and fails the test unless it succeeds.
func tool(t testing.TB, name string, args ...string) {
	t.Helper()
	if out, err := exec.Command(name, args...).CombinedOutput(); err != nil {
		t.Fatalf("%s %s: %v: %s", name, strings.Join(args, " "), err, bytes.TrimSpace(out))
	}
}
