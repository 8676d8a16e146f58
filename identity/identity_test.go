package identity

import (
	"bytes"
	"compress/flate"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/binary"
	"errors"
	"math/big"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley/internal/auth/pki"
	"github.com/parley-mesh/parley/internal/friend"
)

// issueNodes creates a CA and an identity directory for each node. It returns the CA and the directories by node name.
func issueNodes(t *testing.T, cluster string, nodes ...string) (*pki.Authority, map[string]string) {
	t.Helper()
	a, err := pki.NewAuthority(cluster, pki.AuthorityConfig{})
	if err != nil {
		t.Fatal(err)
	}
	dirs := make(map[string]string)
	for _, node := range nodes {
		dirs[node] = filepath.Join(t.TempDir(), node)
		if _, err := a.Issue(dirs[node], node, pki.Leaf{}); err != nil {
			t.Fatal(err)
		}
	}
	return a, dirs
}

func load(t *testing.T, dir string) *Identity {
	t.Helper()
	id, err := Load(dir)
	if err != nil {
		t.Fatal(err)
	}
	return id
}

// handshake performs a TLS handshake between two identities, and returns the peer name that each side authenticated.
func handshake(t *testing.T, dialer, listener *Identity) (dialed, accepted string, err error) {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	a, err := net.Dial("tcp", l.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	defer a.Close()
	b, err := l.Accept()
	if err != nil {
		t.Fatal(err)
	}
	defer b.Close()
	server := tls.Server(b, listener.TLS())
	done := make(chan error, 1)
	go func() { done <- server.Handshake() }()
	client := tls.Client(a, dialer.TLS())
	err = client.Handshake()
	if err != nil {
		a.Close()
	}
	if err = errors.Join(err, <-done); err != nil {
		return "", "", err
	}
	for _, side := range []struct {
		conn *tls.Conn
		id   *Identity
		name *string
	}{{client, dialer, &dialed}, {server, listener, &accepted}} {
		state := side.conn.ConnectionState()
		p, err := side.id.Peer(&state)
		if err != nil {
			return "", "", err
		}
		*side.name = p.Name
	}
	return dialed, accepted, nil
}

func TestHandshakeAndSealAuthenticateNames(t *testing.T) {
	_, dirs := issueNodes(t, "shop", "node1", "node2")
	one, two := load(t, dirs["node1"]), load(t, dirs["node2"])
	dialed, accepted, err := handshake(t, one, two)
	if err != nil || dialed != "node2" || accepted != "node1" {
		t.Fatal(dialed, accepted, err)
	}
	seal, err := one.Seal("test", []byte("a"), []byte("b"))
	if err != nil {
		t.Fatal(err)
	}
	t.Logf("a seal has %d bytes, the certificate %d", len(seal), len(one.Certificate().Raw))
	if p, err := two.Open(seal, "test", []byte("a"), []byte("b")); err != nil || p.Name != "node1" {
		t.Fatal(p, err)
	}
	for _, wrong := range []func() (*Peer, error){
		func() (*Peer, error) { return two.Open(seal, "test", []byte("ab"), nil) },
		func() (*Peer, error) { return two.Open(seal, "tess", []byte("a"), []byte("b")) },
	} {
		if p, err := wrong(); !errors.Is(err, ErrSignature) {
			t.Error(p, err)
		}
	}
	_, others := issueNodes(t, "shop", "node1")
	stranger := load(t, others["node1"])
	if _, _, err := handshake(t, stranger, two); !errors.Is(err, ErrStranger) {
		t.Error(err)
	}
	if seal, err = stranger.Seal("test"); err != nil {
		t.Fatal(err)
	}
	if _, err := two.Open(seal, "test"); !errors.Is(err, ErrStranger) {
		t.Error(err)
	}
}

// A node whose own certificate has expired may still have open connections, so it must keep loading new revocations.
func TestExpiredNodeStillLoadsRevocations(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		_, dirs := issueNodes(t, "shop", "node1")
		id := load(t, dirs["node1"])
		time.Sleep(pki.LeafLifetime + time.Hour)
		if err := os.WriteFile(filepath.Join(id.Dir(), pki.FileRevoked), []byte("node:node2\n"), 0o600); err != nil {
			t.Fatal(err)
		}
		if changed, err := id.Reload(); !changed || err != nil {
			t.Fatal(changed, err)
		}
		if _, err := friend.Of(id).Known("node2 4f2a"); !errors.Is(err, ErrRevoked) {
			t.Errorf("Known(node2): got %v, want ErrRevoked", err)
		}
		if _, err := Load(id.Dir()); !errors.Is(err, ErrExpired) {
			t.Errorf("Load: got %v, want ErrExpired", err)
		}
	})
}

// A running node that is itself revoked must still load the revocation list, and reject the other nodes on it.
func TestRevokedNodeStillLoadsRevocations(t *testing.T) {
	_, dirs := issueNodes(t, "shop", "node1", "node2")
	one, two := load(t, dirs["node1"]), load(t, dirs["node2"])
	if err := os.WriteFile(filepath.Join(dirs["node1"], pki.FileRevoked), []byte("node:node1\nnode:node2\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	if changed, err := one.Reload(); !changed || err != nil {
		t.Error(changed, err)
	}
	if _, err := friend.Of(one).Known(two.current.Load().self.String()); !errors.Is(err, ErrRevoked) {
		t.Error(err)
	}
	if _, err := Load(dirs["node1"]); !errors.Is(err, ErrRevoked) {
		t.Error(err)
	}
}

// If the revocation list or the policy is accidentally emptied or deleted, the previous contents must stay in effect.
func TestEmptyOrDeletedFileKeepsPreviousRules(t *testing.T) {
	_, dirs := issueNodes(t, "shop", "node1")
	revoked, policy := filepath.Join(dirs["node1"], pki.FileRevoked), filepath.Join(dirs["node1"], pki.FilePolicy)
	write := func(path, text string) {
		t.Helper()
		if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	write(revoked, "node:node2\n")
	write(policy, "node:node3 send *\n")
	id := load(t, dirs["node1"])
	wantReloadRejected := func(path string) {
		t.Helper()
		if changed, err := id.Reload(); changed || err == nil || !strings.Contains(err.Error(), path) {
			t.Errorf("Reload = %v, %v; want false and an error that names the file", changed, err)
		}
		if _, err := friend.Of(id).Known("node2 4f2a"); !errors.Is(err, ErrRevoked) {
			t.Errorf("Known(node2): got %v, want ErrRevoked", err)
		}
		if id.Allows(&Peer{Name: "node4"}, "send", "x") {
			t.Error("node4 may send, want the previous policy to deny it")
		}
	}
	for path, text := range map[string]string{revoked: "node:node2\n", policy: "node:node3 send *\n"} {
		write(path, "")
		wantReloadRejected(path)
		if _, err := Load(id.Dir()); err == nil || !strings.Contains(err.Error(), path) {
			t.Errorf("Load with an empty file: got %v, want an error that names the file", err)
		}
		if err := os.Remove(path); err != nil {
			t.Fatal(err)
		}
		wantReloadRejected(path)
		write(path, text)
	}

	// A file that contains only a comment clears the list deliberately.
	write(revoked, "# nobody\n")
	if changed, err := id.Reload(); !changed || err != nil {
		t.Error(changed, err)
	}
	if _, err := friend.Of(id).Known("node2 4f2a"); err != nil {
		t.Error(err)
	}
}

// A forwarding node can compress a certificate in thousands of ways without invalidating the seal. The certificate must
// be cached only once, so that the variants cannot evict other entries. Trailing bytes must be rejected.
func TestCompactFormVariantsShareOneCacheEntry(t *testing.T) {
	_, dirs := issueNodes(t, "shop", "node1", "node2")
	one, two := load(t, dirs["node1"]), load(t, dirs["node2"])
	seal, err := one.Seal("test")
	if err != nil {
		t.Fatal(err)
	}
	s := one.current.Load()
	with := func(compact []byte) []byte {
		b := binary.BigEndian.AppendUint16([]byte{sealVersion}, uint16(len(compact)))
		return slices.Concat(b, compact, seal[sealHead+len(s.compact):])
	}
	for i := range 100 {
		compact := bytes.NewBuffer(issuerID(s.authorities[0]))
		w, err := flate.NewWriterDict(compact, flate.BestCompression, s.authorities[0].Raw)
		if err != nil {
			t.Fatal(err)
		}
		_, _ = w.Write(s.leaf.Raw[:i])
		_ = w.Flush() // starts a new DEFLATE block, so that each i gives a different encoding
		_, _ = w.Write(s.leaf.Raw[i:])
		_ = w.Close()
		if _, err := two.Open(with(compact.Bytes()), "test"); err != nil {
			t.Fatal(err)
		}
	}
	if n := two.verified.Len(); n != 1 {
		t.Errorf("got %d cached certificates, want 1", n)
	}
	if _, err := two.Open(with(append(bytes.Clone(s.compact), 0)), "test"); !errors.Is(err, errCompact) {
		t.Errorf("with a trailing byte: got %v, want errCompact", err)
	}
}

// An untrusted peer presents 16 CA certificates that all verify each other, which would make chain building expensive.
// The node must reject the peer.
func TestPeerSuppliedCACertificatesAreNotTrusted(t *testing.T) {
	_, dirs := issueNodes(t, "shop", "node1")
	own, err := pki.NewAuthority("shop", pki.AuthorityConfig{})
	if err != nil {
		t.Fatal(err)
	}
	leaf, err := own.Issue(t.TempDir(), "node1", pki.Leaf{})
	if err != nil {
		t.Fatal(err)
	}
	shown := []*x509.Certificate{leaf}
	for i := range 16 {
		template := *own.Certificate()
		template.SerialNumber = big.NewInt(int64(i + 1))
		der, err := x509.CreateCertificate(rand.Reader, &template, own.Certificate(), own.Key.Public(), own.Key)
		if err != nil {
			t.Fatal(err)
		}
		cert, err := x509.ParseCertificate(der)
		if err != nil {
			t.Fatal(err)
		}
		shown = append(shown, cert)
	}
	if _, err := load(t, dirs["node1"]).Peer(&tls.ConnectionState{PeerCertificates: shown}); !errors.Is(err, ErrStranger) {
		t.Error(err)
	}
}

func BenchmarkOpen(b *testing.B) {
	a, _ := pki.NewAuthority("shop", pki.AuthorityConfig{})
	dir := b.TempDir()
	if _, err := a.Issue(dir, "node1", pki.Leaf{}); err != nil {
		b.Fatal(err)
	}
	id, err := Load(dir)
	if err != nil {
		b.Fatal(err)
	}
	seal, _ := id.Seal("test", []byte("a"))
	b.ReportAllocs()
	for b.Loop() {
		if _, err := id.Open(seal, "test", []byte("a")); err != nil {
			b.Fatal(err)
		}
	}
}

func TestReloadCompressesAnUnchangedCertificateOnce(t *testing.T) {
	_, dirs := issueNodes(t, "shop", "node1")
	id := load(t, dirs["node1"])
	before := id.current.Load().compact
	putFile(t, dirs["node1"], pki.FileRevoked, []byte("# nobody yet\n"))
	if !mustReload(t, id) {
		t.Fatal("Reload reported no change after a revocation list was added")
	}
	if after := id.current.Load().compact; &after[0] != &before[0] {
		t.Error("the certificate was compressed again")
	}
}
