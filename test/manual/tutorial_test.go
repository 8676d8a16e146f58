//go:build integration

package manual

import (
	"fmt"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/parley-mesh/parley/test/tools/harness"
)

func TestTutorial(t *testing.T) {
	shells := serversAndLaptop(t, "ssh", "sshd", "ssh-keygen")
	t.Parallel()
	allowSSH(shells["host3"], shells["laptop"])
	const page = "docs/start/tutorial.md"
	for _, next := range stepsOf(page, readPage(t, page)) {
		s := shells[next.host]
		if s == nil {
			t.Fatalf("%s: the step does not specify one of the tutorial's machines", next.where)
		}
		s.follow(next)
	}
}

// TestTutorialInREADME runs the README's steps that name a machine. TestPages runs the others.
func TestTutorialInREADME(t *testing.T) {
	shells := serversAndLaptop(t)
	t.Parallel()
	for _, next := range stepsOf("README.md", readPage(t, "README.md")) {
		if next.host != "" {
			shells[next.host].follow(next)
		}
	}
}

// serversAndLaptop returns three servers and a laptop, each in its own network namespace. The servers accept inbound
// traffic only on port 7946. The laptop is behind a NAT router that accepts no inbound connections.
func serversAndLaptop(t *testing.T, tools ...string) machines {
	hosts := harness.Hosts(t, 5, append(tools, "iptables", "sysctl")...)
	servers, router, laptop := hosts[:3], hosts[3], hosts[4]

	shells := machines{}
	for i, host := range servers {
		connectServer(t, host, fmt.Sprint("203.0.113.", i+1))
		shells.add(t, fmt.Sprint("host", i+1)).Host = host
	}
	connectBehindNAT(t, laptop, router)
	shells.add(t, "laptop").Host = laptop
	return shells
}

// allowSSH starts sshd on the server, and installs an ssh wrapper on the client that logs in with an authorized key.
func allowSSH(client, server *shell) {
	key := filepath.Join(server.Dir, "key")
	server.Start("ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", key).End(0)
	server.save("sshd_config", fmt.Sprintf(`ListenAddress 127.0.0.1
HostKey %s
AuthorizedKeysFile %[1]s.pub
AuthenticationMethods publickey
StrictModes no
PidFile none
SetEnv HOME=%s
`, key, server.Dir))
	sshd, err := exec.LookPath("sshd")
	server.must(err)
	server.Start(sshd, "-D", "-e", "-f", filepath.Join(server.Dir, "sshd_config")).Await("Server listening")

	client.save("ssh_config", fmt.Sprintf(`IdentityFile %s
IdentitiesOnly yes
BatchMode yes
UserKnownHostsFile known_hosts
StrictHostKeyChecking no
LogLevel error
`, key))
	ssh, err := exec.LookPath("ssh")
	client.must(err)
	client.save(".bin/ssh", "#!/bin/sh\nexec "+ssh+` -F ssh_config "$@"`)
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
