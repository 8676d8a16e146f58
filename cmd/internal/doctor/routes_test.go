package doctor

import (
	"context"
	"net"
	"net/netip"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/net/middlebox"
	"github.com/parley-mesh/parley/internal/net/proxy"
	"github.com/parley-mesh/parley/internal/testutil/simnet"
	"github.com/parley-mesh/parley/test/tools/internet"
)

// wantHealthyEverywhere runs the doctor on each node, and returns the routes that the last one reports.
func wantHealthyEverywhere(t *testing.T, w *internet.World) string {
	t.Helper()
	w.Settle()
	var v View
	for _, n := range w.Nodes {
		x := NewExaminer(n.Node, "")
		v = x.Examine(t.Context(), Query{})
		x.Close()
		if len(v.Findings) > 0 || v.Reach != nil || v.Pending > 0 {
			t.Errorf("at %s: %s %v\n%s", n.Name(), v.Summary, v.Reach, rows(v))
		}
	}
	var ways []string
	for _, m := range v.Members {
		ways = append(ways, m.Route.Word(m.Addr))
	}
	return strings.Join(ways, " ")
}

func TestNodesInCloudsAndBehindNATAreHealthy(t *testing.T) {
	internet.Simulate(t, func(t *testing.T, w *internet.World) {
		w.Start("a", w.Cloud("10.0.0.11/24"))
		w.Start("b", w.Cloud("10.0.0.12/24"))
		w.Start("c", internet.At(w.Site(simnet.NATRandom), "192.168.1.10/24"))
		w.Start("d", internet.At(w.Site(simnet.NATDrops), "192.168.2.10/24"))
		w.Start("e", internet.At(w.Site(simnet.NATDrops), "192.168.3.10/24"))
		want := regexp.MustCompile(`^direct@198.51.100.1:7946 direct relayed@[ab] punched -$`)
		if ways := wantHealthyEverywhere(t, w); !want.MatchString(ways) {
			t.Errorf("got the routes %s, want %v", ways, want)
		}
	})
}

func TestMembersBehindAnIngressAreHealthy(t *testing.T) {
	for name, backends := range map[string]int{"load balancer": 3, "bastion": 1} {
		t.Run(name, func(t *testing.T) {
			internet.Simulate(t, func(t *testing.T, w *internet.World) {
				vpc := w.Site(simnet.NATDrops)
				w.Seeds = []string{"10.0.0.1"}
				var hosts []*simnet.Host
				for _, i := range []string{"1", "2", "3"} {
					hosts = append(hosts, w.Start("s"+i, internet.At(vpc, "10.0.0."+i+"/24")).Host)
				}
				door := netip.AddrPortFrom(w.NewPublic(), 7946)
				defer w.Net.Balance(door, 7946, hosts[:backends]...)()
				w.Seeds = []string{door.String()}
				w.Start("laptop", internet.At(w.Site(simnet.NATDrops), "192.168.1.10/24"))
				wantHealthyEverywhere(t, w)
			})
		})
	}
}

func TestInterferencesMatchTheirErrors(t *testing.T) {
	for err, want := range map[error]interference{
		&middlebox.StallError{Err: context.DeadlineExceeded}: stall,
		&middlebox.WebError{}:                                portal,
		&middlebox.WebError{TLS: true}:                       portal,
		middlebox.ErrProxyProtocol:                           proxyProtocol,
		&proxy.Error{Status: 407}:                            proxyFailure,
	} {
		var f Finding
		if f.adviseOn(err.Error()); f.Do != want.do {
			t.Errorf("%v: got the advice %q, want %q", err, f.Do, want.do)
		}
	}
}

func TestSleepingLeafIsAwayUntilItIsRevoked(t *testing.T) {
	simulate(t, func(s *site) {
		withLeaf(s)
		s.cut(3)
		inspector := friend.Of(s.nodes[1].Cluster).Router()
		v := s.examine(1, Query{})
		if len(v.Findings) > 0 || v.Reach != nil || !v.Members[2].Away || !strings.Contains(v.Summary, "alive, 1 away;") || !inspector.Away()["node3"] {
			s.Errorf("asleep: %s %v\n%s", v.Summary, v.Reach, rows(v))
		}
		s.identityFile(1, "revoked", "node:node3")
		s.identityFile(2, "revoked", "node:node3")
		v = s.examine(1, Query{})
		if v.Members[2].Away || !strings.Contains(rows(v), "node3 is revoked") || inspector.Away()["node3"] {
			s.Errorf("revoked: %s\n%s", v.Summary, rows(v))
		}
	})
}

func leafExpiresAsleep(s *site) {
	s.up(2, s.secured)
	s.hide(3)
	s.start(3, func(_ int, c *parley.Config) { s.issue(c, 50*time.Second) })
	s.cut(3)
}

// tampering wraps a connection that a node dials.
type tampering func(from, to int, conn net.Conn) net.Conn

// tamper applies wrap to the new connections from one node to another. If to is 0, it applies to all destinations.
func (s *site) tamper(from, to int, wrap func(net.Conn) net.Conn) {
	s.middlebox.Store(new(tampering(func(a, b int, conn net.Conn) net.Conn {
		if a != from || to != 0 && b != to {
			return conn
		}
		return wrap(conn)
	})))
}

// portalConn answers as a web server.
type portalConn struct{ net.Conn }

func (portalConn) Write(b []byte) (int, error) { return len(b), nil }
func (portalConn) Read(b []byte) (int, error)  { return copy(b, "HTTP/1.1 302 Found\r\n\r\n"), nil }

func asPortal(conn net.Conn) net.Conn { return portalConn{conn} }

func leafBehindPortal(s *site) {
	withLeaf(s)
	s.tamper(3, 0, asPortal)
	s.kill(1)
	s.kill(2)
	s.up(2, s.secured)
	time.Sleep(30 * time.Second)
}

// narrowConn drops its first large write and everything after it.
type narrowConn struct {
	net.Conn
	stuck bool
}

func (c *narrowConn) Write(b []byte) (int, error) {
	c.stuck = c.stuck || len(b) > tunnelMTU
	if c.stuck {
		return len(b), nil
	}
	return c.Conn.Write(b)
}

func narrowLeaf(s *site) {
	withLeaf(s)
	s.tamper(3, 0, func(conn net.Conn) net.Conn { return &narrowConn{Conn: conn} })
}

func balancerWithProxyProtocol(s *site) {
	s.up(2, s.secured)
	s.tamper(3, 0, func(conn net.Conn) net.Conn {
		_, _ = conn.Write([]byte("PROXY UNKNOWN\r\n"))
		return conn
	})
	s.start(3, s.secured)
}
