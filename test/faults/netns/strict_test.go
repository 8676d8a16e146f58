//go:build integration && linux

package netns

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/parley-mesh/parley/test/tools/harness"
)

// lockedIn returns a new laptop and its router, which forwards nothing but can itself dial out.
func (w *internet) lockedIn(name string) (*station, *natSite) {
	w.t.Helper()
	laptop, router := w.laptop(name)
	router.iptables("-I FORWARD -j DROP")
	router.iptables("-I INPUT -m conntrack --ctstate ESTABLISHED -j ACCEPT")
	return laptop, router
}

// sendsByJoin fails unless a command on the station delivers a message without an agent.
func (s *station) sendsByJoin(to *peer, flags ...string) {
	s.net.t.Helper()
	s.machine("alice").Parley(append([]string{"send", "--identity", "alice", to.Name, "from a command"}, flags...)...).End(0)
	to.inbox.Await("from a command")
}

// A laptop reaches the server only through a port on its own loopback.
func TestTunnelAsSeed(t *testing.T) {
	t.Parallel()
	w := newInternet(t, 3)
	server := w.public("server").start()
	laptop, router := w.lockedIn("edge")
	entrance, bastion := "127.0.0.1:17946", laptop.gatewayIP()+":2222"
	laptop.runMiddlebox(middlebox{Listen: entrance, Target: bastion})
	router.runMiddlebox(middlebox{Listen: bastion, Target: server.Addr})

	laptop.sendsByJoin(server, "--join", entrance)
	edge := laptop.start("--join", entrance, "--bind", "127.0.0.1:7946")
	bothWays(edge, server)
	edge.wantLeaf()
}

// A firewall allows outbound connections only to port 443, and only if they start with a TLS handshake.
func TestOnlyTLSOnPort443(t *testing.T) {
	t.Parallel()
	w := newInternet(t, 3)
	server := w.public("server").start("--bind", "0.0.0.0:443")
	laptop, router := w.lockedIn("edge")
	router.runMiddlebox(middlebox{Listen: ":8443", Target: server.Addr, OnlyTLS: true})
	router.iptables("-t nat -A PREROUTING -i lan -p tcp --dport 443 -j REDIRECT --to-ports 8443")

	laptop.sendsByJoin(server, "--join", server.Addr)
	bothWays(laptop.start("--join", server.Addr), server)
}

// The only route out is an HTTP proxy that requires a password and forwards only TLS to the server's port 443.
func TestProxyWithAPassword(t *testing.T) {
	t.Parallel()
	w := newInternet(t, 5)
	server := w.public("server").start("--bind", "0.0.0.0:443")
	laptop, router := w.lockedIn("edge")
	proxy := laptop.gatewayIP() + ":3128"
	router.runMiddlebox(middlebox{Listen: proxy, Target: server.Addr, OnlyTLS: true, Login: "ann:open@sesame"})

	config := func(login string) string {
		path := filepath.Join(t.TempDir(), "proxy.toml")
		if err := os.WriteFile(path, []byte("proxy = '"+login+"@"+proxy+"'\n"), 0o600); err != nil {
			t.Fatal(err)
		}
		return path
	}
	refused := laptop.machine("bob").Parley("agent", "--identity", "bob", "--join", server.Addr, "--config", config("ann:old-sesame"))
	refused.Await("rejects the user name or password")
	refused.Kill()

	flags := []string{"--join", server.Addr, "--config", config("http://ann:open%40sesame")}
	laptop.sendsByJoin(server, flags...)
	edge := laptop.start(flags...)
	bothWays(edge, server)
	elsewhere, _ := w.laptop("edge2")
	bothWays(edge, elsewhere.start("--join", server.Addr))

	for _, p := range []*harness.Process{refused, edge.Process} {
		if strings.Contains(p.Out()+p.Err(), "sesame") {
			t.Errorf("%s has printed the password", p)
		}
	}
}
