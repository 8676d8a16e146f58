package cluster

import (
	"crypto/rand"
	"errors"
	"fmt"
	"net"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/mlnet"
	"github.com/parley-mesh/parley/cluster/internal/wire"
	"github.com/parley-mesh/parley/identity"
	"github.com/parley-mesh/parley/internal/auth/pki"
	"github.com/parley-mesh/parley/internal/storage/fsutil"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
)

func newAuthority(t testing.TB, cluster string) *pki.Authority {
	t.Helper()
	a, err := pki.NewAuthority(cluster, pki.AuthorityConfig{})
	if err != nil {
		t.Fatal(err)
	}
	return a
}

// certify issues a certificate for name and pairs it with testKey.
func certify(t testing.TB, a *pki.Authority, name string, leaf pki.Leaf) *Security {
	t.Helper()
	dir := filepath.Join(t.TempDir(), name)
	if _, err := a.Issue(dir, name, leaf); err != nil {
		t.Fatal(err)
	}
	id, err := identity.Load(dir)
	if err != nil {
		t.Fatal(err)
	}
	return &Security{Identity: id, Keys: ring(t, testKey)}
}

func withSecurity(s *Security) option {
	return func(c *Config) { c.Name, c.Cluster, c.Security = "", "", s }
}

// writeRevoked writes the revocation list, which takes effect when id is reloaded.
func writeRevoked(t testing.TB, id *identity.Identity, lines string) {
	t.Helper()
	if err := fsutil.WriteFile(filepath.Join(id.Dir(), pki.FileRevoked), 0o600, []byte(lines)); err != nil {
		t.Fatal(err)
	}
}

func revoke(t testing.TB, s *Security, name string) {
	t.Helper()
	writeRevoked(t, s.Identity, "node:"+name+"\n")
	if _, err := s.Identity.Reload(); err != nil { // the node may have reloaded first
		t.Fatal(err)
	}
}

// The test uses simulated time because a busy machine can time out a probe's handshake, which then counts in
// Strangers.MuteStreams.
func TestOnlyNodesWithCertificatesJoin(t *testing.T) { simulated(t, testOnlyNodesWithCertificatesJoin) }

func testOnlyNodesWithCertificatesJoin(t *testing.T) {
	authority := newAuthority(t, testCluster(t))
	a := start(t, "", withSecurity(certify(t, authority, "node1", pki.Leaf{})))
	b := start(t, "", withSecurity(certify(t, authority, "node2", pki.Leaf{Key: pki.P256})))
	join(t, b, a)
	converge(t, a, b)
	if a.Name() != "node1" || a.Identity().Name() != "node1" || a.Keys() == nil {
		t.Errorf("got name %s, identity %v, keys %v; want node1 with its identity and keys", a.Name(), a.Identity(), a.Keys())
	}
	if err := b.port.Write(testContext(t), "node1", []byte("x")); err != nil {
		t.Error(err)
	}
	testwait.For(t, "all Strangers counters are zero", func() bool { return a.Stats().Strangers == Strangers{} })
	// The gossip key alone is not enough to open a stream.
	if _, err := start(t, "node3", withKey(testKey), func(c *Config) { c.Cluster = testCluster(t) }).Join(testContext(t), a.Addr()); err == nil {
		t.Error("a node without a certificate joined")
	}
}

func TestConfigMustMatchSecurity(t *testing.T) {
	s := certify(t, newAuthority(t, "shop"), "node1", pki.Leaf{})
	for _, c := range []struct {
		field, text string
		change      option
	}{
		{"Name", `"node2"`, func(c *Config) { c.Name = "node2" }},
		{"Cluster", `"bank"`, func(c *Config) { c.Cluster = "bank" }},
		{"Key", "set only one of them", withKey(testKey)},
		{"Security", "LoadSecurity", withSecurity(&Security{Identity: s.Identity})},
		{"Security", "LoadSecurity", withSecurity(&Security{Keys: s.Keys})},
	} {
		_, err := tryStart(t, "", withSecurity(s), c.change)
		var fault *ConfigError
		if !errors.As(err, &fault) || fault.Field != c.field || !strings.Contains(err.Error(), c.text) {
			t.Errorf("got error %v, want a ConfigError for %s containing %q", err, c.field, c.text)
		}
	}
	n := start(t, "node1", withSecurity(s), func(c *Config) { c.Name, c.Cluster = "node1", "shop" })
	if n.Name() != "node1" || n.Identity() != s.Identity || n.Keys() != s.Keys {
		t.Error("the node's name, identity or keys differ from those configured")
	}
	if n := start(t, "node1"); n.Identity() != nil || n.Keys() != nil {
		t.Error("a node without Security has an identity or keys")
	}
}

func TestErrorReportsClockSkewOnBothSides(t *testing.T) {
	early := &identity.PeerError{Name: "node2", Err: fmt.Errorf("%w: it begins tomorrow", identity.ErrNotYetValid)}
	for _, err := range []error{
		explainHandshake(nil, &mlnet.HandshakeError{Err: early}),
		explainRejection(nil, mlnet.TextRejected+mlnet.ReasonOf(early)),
	} {
		if !errors.Is(err, identity.ErrNotYetValid) || !strings.Contains(err.Error(), "begins tomorrow") || !strings.Contains(err.Error(), "synchronize the clocks") {
			t.Error(err)
		}
	}
}

// When two nodes cannot authenticate each other, Join reports the reason on either node.
func TestJoinExplainsAuthenticationFailure(t *testing.T) {
	t.Parallel()
	cluster := testCluster(t)
	var authority, other *pki.Authority
	synctest.Test(t, func(t *testing.T) { authority, other = newAuthority(t, cluster), newAuthority(t, cluster) }) // valid in simulated time
	good := func(t *testing.T, name string) *Security { return certify(t, authority, name, pki.Leaf{}) }
	open, keyed := func(*Config) {}, withKey(testKey)
	type pair struct{ a, b option }
	for _, c := range []struct {
		name string
		make func(t *testing.T) pair
		is   error  // expected on both nodes
		ab   string // a's error when it joins b
		ba   string
	}{
		{"a certificate and nothing", func(t *testing.T) pair { return pair{withSecurity(good(t, "a")), open} }, nil,
			"does not encrypt its gossip", "requires a certificate, and this node has none"},
		{"a certificate and a key", func(t *testing.T) pair { return pair{withSecurity(good(t, "a")), keyed} }, nil,
			"has only a gossip key and no certificate", "requires a certificate, and this node has only a gossip key"},
		{"a key and nothing", func(t *testing.T) pair { return pair{keyed, open} }, ErrKeyMismatch,
			"this node's gossip key: it has no key", "this node's gossip key: it uses a key, and this node has none"},
		{"two keys", func(t *testing.T) pair { return pair{keyed, withKey("fedcba9876543210")} }, ErrKeyMismatch,
			"this node's gossip key: it uses a different key", "this node's gossip key: it uses a different key"},
		{"two authorities", func(t *testing.T) pair {
			return pair{withSecurity(good(t, "a")), withSecurity(certify(t, other, "b", pki.Leaf{}))}
		}, identity.ErrStranger, "b is refused: its certificate is signed by an authority", "a is refused: its certificate is signed by an authority"},
		{"revoked", func(t *testing.T) pair {
			s := good(t, "a")
			revoke(t, s, "b")
			return pair{withSecurity(s), withSecurity(good(t, "b"))}
		}, identity.ErrRevoked, "b is refused: it is revoked", `rejects this node's certificate: "it is revoked`},
		{"expired", func(t *testing.T) pair {
			s := certify(t, authority, "b", pki.Leaf{Lifetime: 2 * time.Second})
			time.Sleep(time.Until(s.Identity.Certificate().NotAfter.Add(time.Second)))
			return pair{withSecurity(good(t, "a")), withSecurity(s)}
		}, identity.ErrExpired, "b is refused: its certificate has expired", `rejects this node's certificate: "its certificate has expired`},
	} {
		t.Run(c.name, func(t *testing.T) {
			simulated(t, func(t *testing.T) {
				p := c.make(t)
				same := func(cfg *Config) {
					if cfg.Security == nil {
						cfg.Cluster = cluster
					}
				}
				a, b := start(t, "a", p.a, same), start(t, "b", p.b, same)
				for _, way := range []struct {
					from, to *Node
					want     string
				}{{a, b, c.ab}, {b, a, c.ba}} {
					_, err := way.from.Join(testContext(t), way.to.Addr())
					var certificate *CertificateError
					if c.is != nil && !errors.Is(err, c.is) || c.is != ErrKeyMismatch && !errors.As(err, &certificate) {
						t.Errorf("%s joins: got error %v, want %v (a CertificateError unless the keys mismatch)", way.from.Name(), err, c.is)
					}
					if text := fmt.Sprint(err); !strings.Contains(text, way.want) || !strings.Contains(text, "seed "+way.to.Addr()+" ") {
						t.Errorf("%s joins: got error %v, want the seed's address and %q", way.from.Name(), err, way.want)
					}
				}
				if len(a.Members()) != 1 || len(b.Members()) != 1 {
					t.Error("the nodes list each other despite the failed join")
				}
			})
		})
	}
}

// A rejected peer writes its whole state before it reads the reason.
func TestRejectedPeerWithLargeStateReadsReason(t *testing.T) {
	n := start(t, "", withSecurity(certify(t, newAuthority(t, testCluster(t)), "a", pki.Leaf{})))
	c, err := net.Dial("tcp", n.Addr())
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	_ = c.SetDeadline(time.Now().Add(testwait.Limit))
	if _, err := c.Write(append([]byte{wire.KindPushPull}, make([]byte, 8<<20)...)); err != nil { // more than the socket buffers hold
		t.Fatal(err)
	}
	said := make([]byte, 1<<10)
	if size, err := c.Read(said); !strings.Contains(string(said[:size]), mlnet.TextCertified) {
		t.Errorf("got reply %q, %v; want %q", said[:size], err, mlnet.TextCertified)
	}
}

// Key rotation under traffic must not fail any stream or member.
func TestKeysAreReplacedUnderTraffic(t *testing.T) {
	simulated(t, func(t *testing.T) {
		var nodes []*Node
		for _, name := range []string{"node1", "node2", "node3"} {
			n := start(t, name, withKey(testKey))
			if len(nodes) > 0 {
				join(t, n, nodes[0])
			}
			nodes = append(nodes, n)
		}
		converge(t, nodes...)
		var logs []*eventLog
		for _, n := range nodes {
			logs = append(logs, watch(t, n))
		}

		stop := make(chan struct{})
		var wg sync.WaitGroup
		exchanged := make([]atomic.Int64, len(nodes))
		for i, n := range nodes {
			next := nodes[(i+1)%len(nodes)]
			wg.Go(func() {
				for {
					select {
					case <-stop:
						return
					default:
					}
					if err := n.exchanges.exchange(testContext(t), next.transport.Advertise); err != nil {
						t.Errorf("state exchange between %s and %s: %v", n.Name(), next.Name(), err)
						return
					}
					_ = n.port.SendPacket(n.port.Peers().ByInstance[next.instance], []byte("x"))
					exchanged[i].Add(1)
				}
			})
		}
		// step applies do to every node's keyring, and then waits for the exchanges in progress to finish.
		step := func(what string, do func(*Keyring) error) {
			for _, n := range nodes {
				if err := do(n.Keys()); err != nil {
					t.Fatalf("%s: %v", what, err)
				}
			}
			for i := range nodes {
				begun := exchanged[i].Load()
				testwait.For(t, what, func() bool { return exchanged[i].Load() > begun || t.Failed() })
			}
		}
		last := []byte(testKey)
		for range testwait.Size(5, 100) {
			key := make([]byte, 32)
			_, _ = rand.Read(key)
			step("add", func(k *Keyring) error { _, err := k.Add(key); return err })
			step("use", func(k *Keyring) error { return k.Use(KeyID(key), time.Now()) })
			step("remove", func(k *Keyring) error { return k.Remove(KeyID(last)) })
			last = key
		}
		close(stop)
		wg.Wait()
		for i, n := range nodes {
			for _, other := range nodes {
				if news := logs[i].of(other.Name()); strings.Contains(news, string(EventFailed)) {
					t.Errorf("%s got events for %s: %s; want no failure", n.Name(), other.Name(), news)
				}
			}
			if s := n.Stats().Strangers; s.ForeignStreams != 0 || s.PlainPackets != 0 || s.PlainStreams != 0 {
				t.Errorf("%s: got %+v, want no foreign or plain traffic", n.Name(), s)
			}
			if ids := n.Keys().IDs(); len(ids) != 1 || ids[0] != KeyID(last) {
				t.Errorf("%s: got keys %v, want only the newest", n.Name(), ids)
			}
		}
		converge(t, nodes...)
	})
}
