package manual

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/parley-mesh/parley/test/tools/harness"
)

// TestTutorial follows the tutorial on four machines, which are network namespaces.
// The servers accept nothing but port 7946, and the laptop is behind a router that accepts nothing.
func TestTutorial(t *testing.T) {
	hosts := harness.Hosts(t, 5, "iptables", "sysctl")
	t.Parallel()
	servers, router, laptop := hosts[:3], hosts[3], hosts[4]

	shells := map[string]*shell{"laptop": newShellOn(t, laptop)}
	homes := t.TempDir()
	for i, host := range servers {
		addr := fmt.Sprint("203.0.113.", i+1)
		connectServer(t, host, addr)
		s := newShellOn(t, host)
		s.agents = shells["laptop"].agents
		s.must(os.Symlink(s.Dir, filepath.Join(homes, addr+":")))
		shells[fmt.Sprint("host", i+1)] = s
	}
	connectBehindNAT(t, laptop, router)

	// In place of "scp -qr DIRECTORY ADDRESS:", which would need a server of SSH on each machine.
	shells["laptop"].save(".bin/scp", fmt.Sprintf("#!/bin/sh\nexec cp -rp \"$2\" \"%s/$3/\"\n", homes))

	const page = "docs/tutorial.md"
	for _, next := range stepsOf(page, readPage(t, page)) {
		s := shells[next.host]
		if s == nil {
			t.Fatalf("%s: the step names no machine of the tutorial", next.where)
		}
		s.follow(next)
	}
}

// newShellOn returns a shell on a machine of its own, where Parley has its default settings.
// Only the timeout stays long, for a busy machine.
func newShellOn(t *testing.T, host *harness.Host) *shell {
	s := newShell(t)
	s.Host = host
	s.Env = slices.DeleteFunc(s.Env, func(variable string) bool { return strings.HasPrefix(variable, "PARLEY_CLUSTER=") })
	return s
}

func connectServer(t *testing.T, host *harness.Host, addr string) {
	t.Helper()
	configure(t, host,
		"ip -4 addr flush dev eth0",
		"ip addr add "+addr+"/24 dev eth0",
		"ip route add default via 203.0.113.254",
		"iptables -w -A INPUT -i eth0 -m conntrack --ctstate ESTABLISHED,RELATED -j ACCEPT",
		"iptables -w -A INPUT -i eth0 -p tcp --dport 7946 -j ACCEPT",
		"iptables -w -A INPUT -i eth0 -p udp --dport 7946 -j ACCEPT",
		"iptables -w -A INPUT -i eth0 -j DROP",
	)
}

func connectBehindNAT(t *testing.T, laptop, router *harness.Host) {
	t.Helper()
	configure(t, router,
		"ip -4 addr flush dev eth0",
		"ip addr add 203.0.113.99/24 dev eth0",
		"ip link add lan type veth peer name wifi netns "+configure(t, laptop, "ip netns identify"),
		"ip addr add 192.168.1.1/24 dev lan",
		"ip link set lan up",
		"sysctl -qw net.ipv4.ip_forward=1",
		"iptables -w -t nat -A POSTROUTING -o eth0 -j MASQUERADE",
		"iptables -w -A INPUT -i eth0 -j DROP",
		"iptables -w -A FORWARD -i eth0 -m conntrack --ctstate ESTABLISHED,RELATED -j ACCEPT",
		"iptables -w -A FORWARD -i eth0 -j DROP",
	)
	configure(t, laptop,
		"ip link del eth0",
		"ip addr add 192.168.1.20/24 dev wifi",
		"ip link set wifi up",
		"ip route add default via 192.168.1.1",
	)
}

// configure runs commands on a host, and returns the output of the last.
func configure(t *testing.T, host *harness.Host, commands ...string) (output string) {
	t.Helper()
	for _, command := range commands {
		words := strings.Fields(command)
		out, err := host.Command(words[0], words[1:]...).CombinedOutput()
		if err != nil {
			t.Fatalf("%s: %s: %v: %s", host.Name, command, err, out)
		}
		output = strings.TrimSpace(string(out))
	}
	return output
}
