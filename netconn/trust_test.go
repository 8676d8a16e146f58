package netconn_test

import (
	"io"
	"log/slog"
	"net"
	"net/http"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/identity"
	"github.com/parley-mesh/parley/internal/auth/pki"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/netconn"
	"github.com/parley-mesh/parley/parleytest"
)

func withAuthority(t *testing.T, test func(*testing.T, *parleytest.Cluster, *authority)) {
	simulateSecured(t, func(t *testing.T, c *parleytest.Cluster) { test(t, c, newAuthority(t)) })
}

func TestDialRulesRestrictDialers(t *testing.T) {
	withAuthority(t, func(t *testing.T, c *parleytest.Cluster, ca *authority) {
		admin := c.Start(ca.issue("alice", pki.Leaf{Tags: map[string]string{"role": "admin"}}))
		guest := c.Start(ca.issue("guest", pki.Leaf{}))
		b := c.Start(ca.issue("b", pki.Leaf{}))
		ca.change(b, pki.FilePolicy, "tag:role=admin dial *\nnode:* dial public*")
		serveEcho(t, b, "public")
		serveEcho(t, b, "secret")

		near, far := connect(t, admin, b)
		if tags := far.RemoteAddr().(*netconn.Addr).Tags; tags["role"] != "admin" {
			t.Errorf("got tags %v, want role=admin", tags)
		}
		public := dial(t, guest, "b", "public")
		wantRefused(t, guest, "b", "secret", netconn.ErrForbidden, `"node:guest dial secret"`)
		wantRefused(t, guest, "b", "absent", netconn.ErrForbidden)
		wantRefused(t, guest, "b", "public2", netconn.ErrNoListener, "(it has public)")

		ca.change(b, pki.FilePolicy, "node:* dial public")
		within(t, 10*time.Millisecond, func() {
			wantError(t, readError(far), netconn.ErrForbidden, "alice may not dial test")
			wantError(t, readError(near), netconn.ErrLost)
		})
		wantTransfer(t, public, public)
		if s := b.Net.Stats(); s.Refused.Forbidden != 2 || s.Revoked != 1 {
			t.Errorf("got %+v, want 2 forbidden dials and 1 revoked connection", s)
		}
	})
}

func TestEnterRulesRestrictGroupMembers(t *testing.T) {
	withAuthority(t, func(t *testing.T, c *parleytest.Cluster, ca *authority) {
		a := c.Start(ca.issue("a", pki.Leaf{}))
		for _, name := range []string{"api-1", "rogue"} {
			member := c.Start(ca.issue(name, pki.Leaf{}))
			serveEcho(t, member, "echo")
			must(t, member.Enter("api"))
		}
		c.Converge()
		ca.change(a, pki.FilePolicy, "node:rogue enter api")
		byGroup, byName := dial(t, a, "@api", "echo"), dial(t, a, "rogue", "echo")

		ca.change(a, pki.FilePolicy, "node:api-* enter api")
		wantError(t, readError(byGroup), netconn.ErrForbidden, "rogue may not enter @api")
		wantTransfer(t, byName, byName)
		wantNames(t, reached(t, a, "@api"), "api-1")
	})
}

func TestRevocationClosesConnections(t *testing.T) {
	withAuthority(t, func(t *testing.T, c *parleytest.Cluster, ca *authority) {
		a, b := c.Start(ca.issue("a", pki.Leaf{})), c.Start(ca.issue("b", pki.Leaf{}))
		dialed, _ := connect(t, a, b)
		theirs, accepted := connect(t, b, a)
		io.WriteString(theirs, "never read")
		serveEcho(t, a, "echo")
		time.Sleep(100 * time.Millisecond)

		line, err := pki.RevokedLine("b")
		must(t, err)
		ca.change(a, pki.FileRevoked, line)
		synctest.Wait()
		wantError(t, readError(dialed), identity.ErrRevoked)
		wantError(t, readError(accepted), identity.ErrRevoked)
		wantRefused(t, b, "a", "echo", nil, "certificate")
	})
}

func TestRenewalKeepsConnectionsAndExpiryClosesThem(t *testing.T) {
	testwait.Heavy(t)
	short := pki.Leaf{Lifetime: 5 * time.Minute}
	for _, path := range []string{"direct", "relay", "leaves"} {
		t.Run(path, func(t *testing.T) {
			withAuthority(t, func(t *testing.T, c *parleytest.Cluster, ca *authority) {
				m := c.Start(ca.issue("m", short))
				c.SetDialable("a", path != "leaves")
				c.SetDialable("b", path != "leaves")
				a, b := c.Start(ca.issue("a", short)), c.Start(ca.issue("b", short))
				if path == "relay" {
					c.CutLink("a", "b")
				}
				near, far := connect(t, a, b)
				renew := func(nodes ...*parley.Node) {
					time.Sleep(3 * time.Minute)
					for _, node := range nodes {
						ca.issue(node.Name(), short)
						must(t, node.Cluster.ReloadIdentity())
					}
				}
				for range 3 {
					renew(a, b, m)
					wantTransfer(t, near, far)
					wantTransfer(t, far, near)
				}
				renew(b, m)
				within(t, 2*time.Minute+2*time.Second, func() { wantError(t, readError(far), netconn.ErrLost) })
			})
		})
	}
}

// An impostor connects with node a's old key and instance ID. When the real node renews its certificate, the impostor's
// connection must still close as the old certificate expires.
func TestRenewalDoesNotExtendImpostorsConnection(t *testing.T) {
	withAuthority(t, func(t *testing.T, c *parleytest.Cluster, ca *authority) {
		a := c.Start(ca.issue("a", pki.Leaf{Lifetime: 5 * time.Minute}))
		b := c.Start(ca.issue("b", pki.Leaf{}))
		ln := listen(t, b, "test")
		accept := func() net.Conn {
			conn, err := ln.Accept()
			must(t, err)
			return conn
		}
		near, far := dial(t, a, "b", "test"), accept()
		must(t, dialClaiming(t, a, "b", "a"))
		forged := accept()

		ca.issue("a", pki.Leaf{})
		must(t, a.Cluster.ReloadIdentity())
		wantError(t, readError(forged), identity.ErrExpired)
		time.Sleep(time.Minute)
		wantTransfer(t, near, far)
	})
}

func TestOfferRulesRestrictProviders(t *testing.T) {
	withAuthority(t, func(t *testing.T, c *parleytest.Cluster, ca *authority) {
		a := c.Start(ca.issue("a", pki.Leaf{}))
		db := c.Start(ca.issue("db", pki.Leaf{Tags: map[string]string{"role": "db"}}))
		laptop := c.Start(ca.issue("laptop", pki.Leaf{}))
		for _, member := range []*parley.Node{a, db, laptop} {
			serveEcho(t, member, "echo")
			must(t, member.Enter("api"))
		}
		serveEcho(t, laptop, "ssh")
		must(t, laptop.Enter("laptops"))
		c.Converge()
		byName, byGroup, allowed := dial(t, a, "laptop", "echo"), dial(t, a, "@laptops", "echo"), dial(t, a, "db", "echo")
		uncovered := dial(t, a, "laptop", "ssh")

		const policy = "tag:role=db offer echo\nnode:bank offer payments\n"
		ca.change(a, pki.FilePolicy, policy)
		wantError(t, readError(byName), netconn.ErrForbidden, "does not let laptop offer echo")
		wantError(t, readError(byGroup), netconn.ErrForbidden, "does not let laptop offer echo")
		wantTransfer(t, allowed, allowed)
		wantTransfer(t, uncovered, uncovered)
		dial(t, a, "laptop", "ssh")
		dial(t, a, "a", "echo")

		wantNames(t, reached(t, a, "@api"), "db")
		if passedOver := a.Net.Stats().PassedOver; passedOver != 0 {
			t.Errorf("%d dials went to members that may not offer the listener", passedOver)
		}
		const advised = "node:laptop offer echo"
		wantRefused(t, a, "laptop", "echo", netconn.ErrForbidden, advised)
		wantRefused(t, a, "@laptops", "echo", cluster.ErrEmptyGroup, advised)
		for _, transport := range []http.RoundTripper{a.Net.HTTPTransport("echo"), a.Net.HTTP2Transport("echo")} {
			for _, url := range []string{"http://laptop/", "http://~laptops/"} {
				_, err := (&http.Client{Transport: transport}).Get(url)
				wantError(t, err, netconn.ErrForbidden, advised)
			}
		}

		ca.change(a, pki.FilePolicy, policy+advised)
		wantNames(t, reached(t, a, "@api"), "db", "laptop")
	})
}

// The dial that fetches a renewed certificate has an empty listener name. The rule "offer *" matches that name, but
// must not block the dial.
func TestOfferRulesDoNotBlockRenewal(t *testing.T) {
	withAuthority(t, func(t *testing.T, c *parleytest.Cluster, ca *authority) {
		a := c.Start(ca.issue("a", pki.Leaf{Lifetime: 2 * time.Minute}))
		b := c.Start(ca.issue("b", pki.Leaf{}))
		ca.change(b, pki.FilePolicy, "node:b offer *")
		near, far := connect(t, a, b)
		ca.issue("a", pki.Leaf{})
		must(t, a.Cluster.ReloadIdentity())
		time.Sleep(3 * time.Minute)
		wantTransfer(t, near, far)
	})
}

func TestListenWarnsOfAReservedName(t *testing.T) {
	withAuthority(t, func(t *testing.T, c *parleytest.Cluster, ca *authority) {
		var log logBuffer
		cfg := ca.issue("laptop", pki.Leaf{})
		cfg.Logger = slog.New(slog.NewTextHandler(&log, nil))
		ca.write("laptop", pki.FilePolicy, "node:db offer postgres")
		laptop := c.Start(cfg)
		listen(t, laptop, "ssh")
		listen(t, laptop, "postgres")
		synctest.Wait() // for the log's queue
		if text := log.String(); !strings.Contains(text, "node:laptop offer postgres") || strings.Contains(text, "offer ssh") {
			t.Errorf("want a warning about postgres and none about ssh; got this log:\n%s", text)
		}
	})
}

// logBuffer collects the log of a running node.
type logBuffer struct {
	mu   sync.Mutex
	text strings.Builder
}

func (b *logBuffer) Write(p []byte) (int, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.text.Write(p)
}

func (b *logBuffer) String() string {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.text.String()
}
