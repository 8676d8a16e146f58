package netconn_test

import (
	"context"
	"errors"
	"io"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/internal/auth/pki"
	"github.com/parley-mesh/parley/internal/storage/fsutil"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/netconn"
	"github.com/parley-mesh/parley/parleytest"
)

func TestMain(m *testing.M) { os.Exit(testwait.Main(m)) }

var silent = slog.New(slog.DiscardHandler)

// simulate runs test in simulated time, once in an unsecured cluster and once in a secured one.
func simulate(t *testing.T, test func(*testing.T, *parleytest.Cluster)) {
	t.Run("plain", func(t *testing.T) { simulatePlain(t, test) })
	t.Run("secured", func(t *testing.T) { simulateSecured(t, test) })
}

func simulatePlain(t *testing.T, test func(*testing.T, *parleytest.Cluster)) {
	synctest.Test(t, func(t *testing.T) { test(t, parleytest.New(t)) })
}

func simulateSecured(t *testing.T, test func(*testing.T, *parleytest.Cluster)) {
	synctest.Test(t, func(t *testing.T) { test(t, parleytest.NewSecured(t)) })
}

func start(c *parleytest.Cluster, name string) *parley.Node {
	return c.Start(parley.Config{Name: name})
}

// authority is a test CA. It issues identity directories whose files a test can change.
type authority struct {
	t      testing.TB
	signer *pki.Authority
	dir    string
}

func newAuthority(t testing.TB) *authority {
	signer, err := pki.NewAuthority("test", pki.AuthorityConfig{})
	must(t, err)
	return &authority{t, signer, t.TempDir()}
}

// issue creates or renews a node's identity, and returns a Config that uses it.
func (a *authority) issue(name string, leaf pki.Leaf) parley.Config {
	dir := filepath.Join(a.dir, name)
	_, err := a.signer.Issue(dir, name, leaf)
	must(a.t, err)
	a.write(name, pki.FileGossipKeys, strings.Repeat("A", 43)+"=")
	return parley.Config{Name: name, Identity: dir}
}

func (a *authority) write(name, file, text string) {
	must(a.t, fsutil.WriteFile(filepath.Join(a.dir, name, file), 0o600, []byte(text+"\n")))
}

// change replaces a file in a running node's identity directory, and makes the node reload it.
func (a *authority) change(node *parley.Node, file, text string) {
	a.write(node.Name(), file, text)
	must(a.t, node.Cluster.ReloadIdentity())
}

// loopback is a cluster with real sockets.
type loopback struct {
	t     testing.TB
	ca    *authority // nil in an unsecured cluster
	nodes []*parley.Node
}

func newLoopback(t testing.TB, secured bool) *loopback {
	l := &loopback{t: t}
	if secured {
		l.ca = newAuthority(t)
	}
	return l
}

// start starts a node with the first node as its seed, and waits until the new node and all earlier ones know each
// other.
func (l *loopback) start(name string, gossip cluster.Config) *parley.Node {
	t := l.t
	cfg := parley.Config{Name: name}
	if l.ca != nil {
		cfg = l.ca.issue(name, pki.Leaf{})
	}
	cfg.Bind, cfg.Cluster, cfg.Logger = "127.0.0.1:0", gossip, silent
	if len(l.nodes) > 0 {
		cfg.Seeds = []string{l.nodes[0].Addr()}
	}
	node, err := parley.Start(cfg)
	must(t, err)
	t.Cleanup(func() { node.Close() })
	must(t, node.Join(t.Context()))
	for _, other := range l.nodes {
		must(t, other.Cluster.WaitForNode(t.Context(), name))
		must(t, node.Cluster.WaitForNode(t.Context(), other.Name()))
	}
	l.nodes = append(l.nodes, node)
	return node
}

// onLoopback runs test with real sockets, once in an unsecured cluster and once in a secured one.
func onLoopback(t *testing.T, test func(t *testing.T, a, b *parley.Node)) {
	for name, secured := range map[string]bool{"plain": false, "secured": true} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			nodes := newLoopback(t, secured)
			test(t, nodes.start("a", cluster.Config{}), nodes.start("b", cluster.Config{}))
		})
	}
}

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// wantError checks that err matches target and contains all the texts. A nil target matches any non-nil error.
func wantError(t testing.TB, err, target error, texts ...string) {
	t.Helper()
	if err == nil || target != nil && !errors.Is(err, target) {
		t.Fatalf("got error %v, want %v", err, target)
	}
	for _, text := range texts {
		if !strings.Contains(err.Error(), text) {
			t.Errorf("want an error that contains %q, got %v", text, err)
		}
	}
}

// within fails if f takes more simulated time than limit.
func within(t *testing.T, limit time.Duration, f func()) {
	t.Helper()
	begun := time.Now()
	f()
	if took := time.Since(begun); took > limit {
		t.Errorf("took %v, want at most %v", took, limit)
	}
}

func listen(t testing.TB, node *parley.Node, name string) net.Listener {
	t.Helper()
	ln, err := node.Listen(name)
	must(t, err)
	return ln
}

func dial(t testing.TB, node *parley.Node, target, listener string) *netconn.Conn {
	t.Helper()
	conn, err := node.Dial(t.Context(), target, listener)
	must(t, err)
	return conn.(*netconn.Conn)
}

// connect returns the two ends of a new connection.
func connect(t testing.TB, from, to *parley.Node) (dialed, accepted *netconn.Conn) {
	t.Helper()
	ln := listen(t, to, "test")
	defer ln.Close()
	dialed = dial(t, from, to.Name(), "test")
	conn, err := ln.Accept()
	must(t, err)
	return dialed, conn.(*netconn.Conn)
}

// serveEcho runs an echo server on the named listener until the node is closed.
func serveEcho(t testing.TB, node *parley.Node, name string) {
	ln := listen(t, node, name)
	go func() {
		for {
			conn, err := ln.Accept()
			if err != nil {
				return
			}
			go func() {
				defer conn.Close()
				io.Copy(conn, conn)
			}()
		}
	}()
}

// wantTransfer writes a few bytes to from, and checks that they can be read from to.
func wantTransfer(t testing.TB, from, to net.Conn) {
	t.Helper()
	_, err := io.WriteString(from, "hello")
	must(t, err)
	got := make([]byte, 5)
	if _, err := io.ReadFull(to, got); err != nil || string(got) != "hello" {
		t.Fatalf("read %q, %v; want hello", got, err)
	}
}

func readError(conn net.Conn) error {
	_, err := conn.Read(make([]byte, 1))
	return err
}

// fill writes data until the connection's buffers are full and the write times out. It returns the number of bytes
// written.
func fill(t testing.TB, conn net.Conn, data []byte) int {
	t.Helper()
	must(t, conn.SetWriteDeadline(time.Now().Add(time.Second)))
	n, err := conn.Write(data)
	wantError(t, err, os.ErrDeadlineExceeded)
	return n
}

func shutdown(node *parley.Node, limit time.Duration) error {
	ctx, cancel := context.WithTimeout(context.Background(), limit)
	defer cancel()
	return node.Shutdown(ctx)
}
