package scenarios

import (
	"context"
	"crypto/rand"
	"errors"
	"iter"
	"log/slog"
	"path/filepath"
	"strings"
	"testing"

	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/identity"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/sp"
	"github.com/parley-mesh/parley/test/tools/harness"
	"github.com/parley-mesh/parley/unicast"
)

// These tests use loopback sockets, because a decorator hides the simulated network of its Directory.

var discard = slog.New(slog.DiscardHandler)

func securedPair(t *testing.T) (server, guest *cluster.Node) {
	ca, err := identity.NewAuthority("test", identity.AuthorityConfig{})
	must(t, err)
	key := make([]byte, 32)
	rand.Read(key)
	start := func(name string) *cluster.Node {
		dir := filepath.Join(t.TempDir(), name)
		_, err := ca.Issue(dir, name, identity.Leaf{})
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

func mailboxOf(t *testing.T, dir unicast.Directory, h unicast.Handler) *unicast.Messenger {
	t.Helper()
	mail, err := unicast.Listen(dir, h, unicast.Config{Logger: discard})
	must(t, err)
	t.Cleanup(func() { mail.Close() })
	return mail
}

var requireProof = unicast.HandlerFunc(func(_ context.Context, m unicast.Message) ([]byte, error) {
	if !m.Proven {
		return nil, errors.New("the sender is not authenticated")
	}
	return nil, nil
})

func TestDecoratedDirectoryKeepsTLSAndThePolicy(t *testing.T) {
	for name, decorate := range map[string]func(unicast.Directory) unicast.Directory{
		"hides methods":   func(d unicast.Directory) unicast.Directory { return struct{ unicast.Directory }{d} },
		"filters lookups": func(d unicast.Directory) unicast.Directory { return filteringDirectory{d} },
	} {
		t.Run(name, func(t *testing.T) {
			server, guest := securedPair(t)
			setPolicy(t, server, "node:guest send own\n")
			mailboxOf(t, decorate(server), requireProof)
			mail := mailboxOf(t, decorate(guest), nil)
			must(t, guest.WaitForNode(t.Context(), "server", unicast.ServiceRep))
			must(t, mail.Send(t.Context(), "server", "own", nil))
			if err := mail.Send(t.Context(), "server", "deploy", nil); !errors.Is(err, unicast.ErrForbidden) {
				t.Errorf("got %v for a forbidden message, want ErrForbidden", err)
			}
		})
	}
}

func TestDirectoryThatHidesTheIdentityIsRefused(t *testing.T) {
	server, _ := securedPair(t)
	opaque := opaqueDirectory{server}
	mail, err := unicast.Listen(opaque, requireProof, unicast.Config{Logger: discard})
	if err == nil {
		mail.Close()
	}
	if err == nil || !strings.Contains(err.Error(), "add the method Identity") {
		t.Fatalf("Listen returned %v, want advice to add the method Identity", err)
	}
	replier, err := sp.NewReplier(func(context.Context, sp.Inbound) []byte { return nil }, sp.Config{Logger: discard})
	must(t, err)
	defer replier.Close()
	if _, err := replier.Offer(opaque, "prices"); err == nil || !strings.Contains(err.Error(), "add the method Identity") {
		t.Errorf("Offer returned %v, want advice to add the method Identity", err)
	}
	mailboxOf(t, identifiedDirectory{opaque, server.Identity()}, requireProof)
}

func TestDecoratedDirectoryKeepsTLSForSP(t *testing.T) {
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
func TestDecoratedDirectoryDialsOnlyTCPForSP(t *testing.T) {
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

func TestDecoratedDirectoryClosesAForbiddenStream(t *testing.T) {
	server, guest := securedPair(t)
	mux := unicast.NewMux()
	must(t, mux.RouteStream("logs", unicast.StreamHandlerFunc(func(ctx context.Context, s *unicast.Stream) error {
		_, err := s.Recv(ctx)
		return err
	})))
	mailboxOf(t, server, mux)
	must(t, server.Enter("workers"))
	must(t, guest.WaitForNode(t.Context(), "@workers", unicast.ServiceRep))
	stream, err := mailboxOf(t, struct{ groupsDirectory }{guest}, unicast.NewMux()).Stream(t.Context(), "@workers", "logs")
	must(t, err)

	setPolicy(t, guest, "node:other enter workers\n")
	failure := make(chan error, 1)
	go func() {
		_, err := stream.Recv(t.Context())
		failure <- err
	}()
	if err := testwait.Receive(t, "the end of the stream", failure); !errors.Is(err, unicast.ErrForbidden) {
		t.Errorf("the stream ended with %v, want ErrForbidden", err)
	}
}

// filteringDirectory rejects lookups of nodes other than server and guest.
type filteringDirectory struct{ unicast.Directory }

func (d filteringDirectory) Lookup(node, service string) (codec.Endpoint, error) {
	if node != "server" && node != "guest" {
		return codec.Endpoint{}, errors.New("not on the list")
	}
	return d.Directory.Lookup(node, service)
}

// opaqueDirectory hides the identity completely: it replaces the errors of Lookup and the context of Providers.
type opaqueDirectory struct{ unicast.Directory }

func (d opaqueDirectory) Providers(ctx context.Context, service string) iter.Seq[map[string]codec.Endpoint] {
	withoutValues, cancel := context.WithCancel(context.Background())
	context.AfterFunc(ctx, cancel)
	return d.Directory.Providers(withoutValues, service)
}

func (d opaqueDirectory) Lookup(node, service string) (codec.Endpoint, error) {
	at, err := d.Directory.Lookup(node, service)
	if err != nil {
		return at, errors.New(err.Error())
	}
	return at, nil
}

// identifiedDirectory adds the Identity method that the error for an opaqueDirectory recommends.
type identifiedDirectory struct {
	opaqueDirectory
	id *identity.Identity
}

func (d identifiedDirectory) Identity() *identity.Identity { return d.id }

// groupsDirectory forwards a node's group methods, except MayEnter.
type groupsDirectory interface {
	unicast.Directory
	GroupMembers(group string) ([]string, error)
	GroupsChanged() <-chan struct{}
	Groups() map[string][]string
	InGroup(group string) bool
}
