package scenarios

import (
	"context"
	"crypto/rand"
	"log/slog"
	"path/filepath"
	"strings"
	"testing"

	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/identity"
	"github.com/parley-mesh/parley/internal/auth/pki"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/sp"
	"github.com/parley-mesh/parley/test/tools/harness"
)

var discard = slog.New(slog.DiscardHandler)

func securedPair(t *testing.T) (server, guest *cluster.Node) {
	ca, err := pki.NewAuthority("test", pki.AuthorityConfig{})
	must(t, err)
	key := make([]byte, 32)
	rand.Read(key)
	start := func(name string) *cluster.Node {
		dir := filepath.Join(t.TempDir(), name)
		_, err := ca.Issue(dir, name, pki.Leaf{})
		must(t, err)
		id, err := identity.Load(dir)
		must(t, err)
		keys, err := cluster.NewKeyring(key)
		must(t, err)
		node, err := cluster.Start(cluster.Config{Bind: "127.0.0.1:0", Security: &cluster.Security{Identity: id, Keys: keys}, Logger: discard})
		must(t, err)
		t.Cleanup(func() { node.Close() })
		return node
	}
	server, guest = start("server"), start("guest")
	_, err = guest.Join(t.Context(), server.Addr())
	must(t, err)
	return server, guest
}

func TestWrappedDirectoryKeepsTLSForSP(t *testing.T) {
	server, guest := securedPair(t)
	replier, err := sp.NewReplier(func(_ context.Context, in sp.Inbound) []byte { return []byte(in.Node) }, sp.Config{Logger: discard})
	must(t, err)
	defer replier.Close()
	bound, err := replier.Offer(struct{ sp.Directory }{server}, "prices")
	must(t, err)
	if !strings.HasPrefix(bound, "tls+tcp://") {
		t.Fatalf("the service listens at %s, want a TLS address", bound)
	}
	requester, err := sp.NewRequester(sp.Config{Logger: discard})
	must(t, err)
	defer requester.Close()
	must(t, requester.Follow(struct{ sp.Directory }{guest}, "prices"))
	if caller, err := requester.Request(t.Context(), nil); err != nil || string(caller) != "guest" {
		t.Errorf("got caller %q, %v; want guest", caller, err)
	}
}

// A member can advertise any URL, so a follower must not dial transports other than TCP.
func TestWrappedDirectoryDialsOnlyTCPForSP(t *testing.T) {
	node, err := cluster.Start(cluster.Config{Name: "node", Bind: "127.0.0.1:0", Logger: discard})
	must(t, err)
	defer node.Close()
	must(t, node.Advertise("prices/rep", "ws://127.0.0.1:1/"))
	var log harness.Buffer
	requester, err := sp.NewRequester(sp.Config{Logger: slog.New(slog.NewTextHandler(&log, nil))})
	must(t, err)
	defer requester.Close()
	must(t, requester.Follow(struct{ sp.Directory }{node}, "prices"))
	testwait.For(t, "the refusal", func() bool { return strings.Contains(log.String(), "advertises it for another protocol") })
}
