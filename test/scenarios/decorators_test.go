package scenarios

import (
	"context"
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/broadcast"
	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/identity"
	"github.com/parley-mesh/parley/outbox"
	"github.com/parley-mesh/parley/parleytest"
	"github.com/parley-mesh/parley/rekey"
	"github.com/parley-mesh/parley/test/tools/harness"
	"github.com/parley-mesh/parley/unicast"
)

// These tests wrap the interfaces between the parts of a secured node in decorators, which hide all optional methods.

type reservedFunc = func(context.Context, string, []byte) ([]byte, error)

// gossip allows embedding broadcast.Gossip. Embedded directly, its field name would hide the method Gossip.
type gossip interface{ broadcast.Gossip }

// contextDropper is a decorator that replaces the context of received messages.
type contextDropper struct{ *unicast.Messenger }

func (f contextDropper) Reserve(topic string, fn reservedFunc) error {
	if fn == nil {
		return f.Messenger.Reserve(topic, nil)
	}
	return f.Messenger.Reserve(topic, func(_ context.Context, from string, body []byte) ([]byte, error) {
		return fn(context.Background(), from, body)
	})
}

// opaqueMailbox is a decorator that replaces the errors of Reserve.
type opaqueMailbox struct{ outbox.Mailbox }

func (m opaqueMailbox) Reserve(topic string, fn reservedFunc) error {
	if m.Mailbox.Reserve(topic, fn) != nil {
		return errors.New("no route")
	}
	return nil
}

// detachedGossip replaces the context of WaitForNode.
type detachedGossip struct{ gossip }

func (g detachedGossip) WaitForNode(_ context.Context, node string, services ...string) error {
	ctx, cancel := context.WithTimeout(context.Background(), time.Second)
	defer cancel()
	return g.gossip.WaitForNode(ctx, node, services...)
}

// identifiedGossip adds the Identity method that the error for a detachedGossip recommends.
type identifiedGossip struct {
	detachedGossip
	id *identity.Identity
}

func (g identifiedGossip) Identity() *identity.Identity { return g.id }

// detachedMail replaces the context of Allows.
type detachedMail struct{ rekey.Mail }

func (m detachedMail) Allows(_ context.Context, kind, topic string) bool {
	return m.Mail.Allows(context.Background(), kind, topic)
}

// A policyServer is a secured node that a test assembles from parts. Its policy lets the node guest use the topic
// "own", and every node the topic "public".
type policyServer struct {
	cluster *parleytest.Cluster
	node    *cluster.Node
	mail    *unicast.Messenger

	mu      sync.Mutex
	handled []string // topics
}

func withPolicyServer(t *testing.T, name string, test func(*testing.T, *policyServer)) {
	t.Run(name, func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			g := &policyServer{cluster: parleytest.NewSecured(t)}
			g.node = g.cluster.StartBare(cluster.Config{Name: "server"})
			setPolicy(t, g.node, "node:guest * own\nnode:* * public\n")
			var err error
			g.mail, err = unicast.Listen(g.node, unicast.NewMux(), unicast.Config{})
			must(t, err)
			defer g.mail.Close()
			test(t, g)
		})
	})
}

func setPolicy(t *testing.T, node *cluster.Node, text string) {
	t.Helper()
	must(t, os.WriteFile(filepath.Join(node.Identity().Dir(), identity.FilePolicy), []byte(text), 0o600))
	must(t, node.ReloadIdentity())
}

func (g *policyServer) record(topic string) error {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.handled = append(g.handled, topic)
	return nil
}

// expect starts a guest, has it send on each topic, and checks which topics the server handled.
func (g *policyServer) expect(t *testing.T, send func(guest *parley.Node, topic string), want ...string) {
	t.Helper()
	guest := g.cluster.Start(parley.Config{Name: "guest", DataDir: t.TempDir()})
	g.cluster.Converge()
	for _, topic := range []string{"public", "own", "deploy"} {
		send(guest, topic)
		time.Sleep(10 * time.Second) // simulated
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	if !slices.Equal(g.handled, want) {
		t.Errorf("handled %q, want %q", g.handled, want)
	}
}

func TestDecoratedMailboxKeepsThePolicy(t *testing.T) {
	check := func(t *testing.T, g *policyServer, mailbox outbox.Mailbox, node outbox.Named, want ...string) {
		handler := outbox.HandlerFunc(func(_ context.Context, _ *outbox.Tx, m outbox.Message) error { return g.record(m.Topic) })
		inbox, err := outbox.OpenInbox(t.TempDir(), mailbox, node, handler, outbox.InboxConfig{})
		must(t, err)
		defer inbox.Close()
		g.expect(t, func(guest *parley.Node, topic string) {
			_, err := guest.Outbox.Put(t.Context(), "server", topic, nil, outbox.Options{})
			must(t, err)
		}, want...)
	}
	withPolicyServer(t, "hides methods", func(t *testing.T, g *policyServer) {
		check(t, g, struct{ outbox.Mailbox }{g.mail}, struct{ outbox.Named }{g.node}, "public", "own")
	})
	withPolicyServer(t, "replaces the context", func(t *testing.T, g *policyServer) {
		check(t, g, contextDropper{g.mail}, g.node, "public")
	})
	withPolicyServer(t, "replaces the context and hides the node", func(t *testing.T, g *policyServer) {
		check(t, g, contextDropper{g.mail}, struct{ outbox.Named }{g.node}, "public")
	})
	withPolicyServer(t, "replaces errors and hides the node", func(t *testing.T, g *policyServer) {
		check(t, g, opaqueMailbox{g.mail}, struct{ outbox.Named }{g.node}, "public", "own")
	})
	withPolicyServer(t, "replaces the context and errors, and hides the node", func(t *testing.T, g *policyServer) {
		check(t, g, opaqueMailbox{contextDropper{g.mail}}, struct{ outbox.Named }{g.node})
	})
}

// The policy allows the message, so the log must name the real cause of the rejection.
func TestLostCallerIsExplained(t *testing.T) {
	withPolicyServer(t, "inbox and broadcaster", func(t *testing.T, g *policyServer) {
		var inboxLog, broadcastLog harness.Buffer
		inbox, err := outbox.OpenInbox(t.TempDir(), contextDropper{g.mail}, g.node,
			outbox.HandlerFunc(func(context.Context, *outbox.Tx, outbox.Message) error { return nil }),
			outbox.InboxConfig{Logger: slog.New(slog.NewTextHandler(&inboxLog, nil))})
		must(t, err)
		defer inbox.Close()
		b, err := broadcast.Open(g.node, contextDropper{g.mail},
			broadcast.HandlerFunc(func(context.Context, broadcast.Message) error { return nil }),
			broadcast.Config{Logger: slog.New(slog.NewTextHandler(&broadcastLog, nil))})
		must(t, err)
		defer b.Close()
		g.expect(t, func(guest *parley.Node, topic string) {
			_, err := guest.Outbox.Put(t.Context(), "server", topic, nil, outbox.Options{})
			must(t, err)
			_, _ = guest.Broadcast.Reliable(t.Context(), topic, nil)
		})
		for _, log := range []string{inboxLog.String(), broadcastLog.String()} {
			if !strings.Contains(log, "must pass on the context") {
				t.Errorf("the log does not name the cause:\n%s", log)
			}
		}
	})
}

func TestDecoratorThatHidesTheIdentityIsRefused(t *testing.T) {
	withPolicyServer(t, "gossip", func(t *testing.T, g *policyServer) {
		b, err := broadcast.Open(detachedGossip{g.node}, nil, nil, broadcast.Config{})
		if err == nil {
			b.Close()
		}
		if err == nil || !strings.Contains(err.Error(), "add the method Identity") {
			t.Fatalf("broadcast.Open returned %v, want advice to add the method Identity", err)
		}
		b, err = broadcast.Open(identifiedGossip{detachedGossip{g.node}, g.node.Identity()}, nil, nil, broadcast.Config{})
		must(t, err)
		b.Close()
	})
	withPolicyServer(t, "rekey", func(t *testing.T, g *policyServer) {
		keys, err := rekey.Open(struct{ rekey.Directory }{g.node}, detachedMail{g.mail}, g.node.Keys(), nil)
		if err == nil {
			keys.Close()
		}
		if err == nil || !strings.Contains(err.Error(), "add the method Identity") {
			t.Fatalf("rekey.Open returned %v, want advice to add the method Identity", err)
		}
	})
}

func TestDecoratorsNeedNothingWithoutAnIdentity(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := &policyServer{cluster: parleytest.New(t)}
		node := g.cluster.StartBare(cluster.Config{Name: "server"})
		mail, err := unicast.Listen(node, unicast.NewMux(), unicast.Config{})
		must(t, err)
		defer mail.Close()
		b, err := broadcast.Open(detachedGossip{node}, nil, nil, broadcast.Config{})
		must(t, err)
		defer b.Close()
		handler := outbox.HandlerFunc(func(_ context.Context, _ *outbox.Tx, m outbox.Message) error { return g.record(m.Topic) })
		inbox, err := outbox.OpenInbox(t.TempDir(), opaqueMailbox{contextDropper{mail}}, struct{ outbox.Named }{node}, handler, outbox.InboxConfig{})
		must(t, err)
		defer inbox.Close()
		g.expect(t, func(guest *parley.Node, topic string) {
			_, err := guest.Outbox.Put(t.Context(), "server", topic, nil, outbox.Options{})
			must(t, err)
		}, "public", "own", "deploy")
	})
}

func TestDecoratedBroadcasterKeepsThePolicy(t *testing.T) {
	reliable := func(guest *parley.Node, topic string) {
		_, _ = guest.Broadcast.Reliable(context.Background(), topic, nil)
	}
	bestEffort := func(guest *parley.Node, topic string) { _ = guest.Broadcast.BestEffort(topic, nil) }
	check := func(t *testing.T, g *policyServer, sender broadcast.Sender, send func(*parley.Node, string), want ...string) {
		handler := broadcast.HandlerFunc(func(_ context.Context, m broadcast.Message) error {
			if !m.Proven {
				t.Errorf("the sender of %s is not authenticated", m.Topic)
			}
			return g.record(m.Topic)
		})
		b, err := broadcast.Open(struct{ gossip }{g.node}, sender, handler, broadcast.Config{})
		must(t, err)
		defer b.Close()
		g.expect(t, send, want...)
	}
	withPolicyServer(t, "reliable", func(t *testing.T, g *policyServer) {
		check(t, g, struct{ broadcast.Sender }{g.mail}, reliable, "public", "own")
	})
	withPolicyServer(t, "best effort", func(t *testing.T, g *policyServer) {
		check(t, g, nil, bestEffort, "public", "own")
	})
	withPolicyServer(t, "replaces the context", func(t *testing.T, g *policyServer) {
		check(t, g, contextDropper{g.mail}, reliable, "public")
	})
}

func TestDecoratedRekeyKeepsThePolicy(t *testing.T) {
	withPolicyServer(t, "replaces the context", func(t *testing.T, g *policyServer) {
		keys, err := rekey.Open(struct{ rekey.Directory }{g.node}, contextDropper{g.mail}, g.node.Keys(), nil)
		must(t, err)
		defer keys.Close()
		guest := g.cluster.Start(parley.Config{Name: "guest"})
		g.cluster.Converge()
		_, err = guest.Mail.RequestReserved(t.Context(), "server", rekey.Topic, []byte(`{"op":"remove","id":"00000000"}`))
		if !errors.Is(err, unicast.ErrForbidden) {
			t.Errorf("got %v for a forbidden key change, want ErrForbidden", err)
		}
		reply, err := guest.Mail.RequestReserved(t.Context(), "server", rekey.Topic, []byte(`{"op":"list"}`))
		if err != nil || !strings.Contains(string(reply), `"revoked"`) {
			t.Errorf("the node does not report its revocation list: %s, %v", reply, err)
		}
	})
}
