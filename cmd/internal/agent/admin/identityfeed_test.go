package admin_test

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"iter"
	"log/slog"
	"path/filepath"
	"testing"

	"github.com/parley-mesh/parley/cmd/internal/agent/admin"
	"github.com/parley-mesh/parley/cmd/internal/agent/server"
	"github.com/parley-mesh/parley/identity"
	"github.com/parley-mesh/parley/internal/auth/access"
	"github.com/parley-mesh/parley/internal/auth/charter"
	"github.com/parley-mesh/parley/internal/auth/pki"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/control/socket"
	"github.com/parley-mesh/parley/internal/control/socket/sockettest"
	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
)

// certified is a fake agent that has an identity.
type certified struct {
	*registry
	dir string
}

func (c certified) Info(context.Context) (api.Info, error) {
	return api.Info{Name: "self", Identity: &api.Identity{Dir: c.dir}}, nil
}

// feeding is a fake agent that gives the test a channel for each call of IdentityFeed.
type feeding struct {
	certified
	calls chan chan api.IdentityFeed
}

func (f feeding) IdentityFeed(ctx context.Context) iter.Seq2[api.IdentityFeed, error] {
	return func(yield func(api.IdentityFeed, error) bool) {
		feeds := make(chan api.IdentityFeed)
		f.calls <- feeds
		for {
			select {
			case feed := <-feeds:
				if !yield(feed, nil) {
					return
				}
			case <-ctx.Done():
				return
			}
		}
	}
}

func newCertified(t *testing.T) (certified, *pki.Authority) {
	authority, err := pki.NewAuthority("test", pki.AuthorityConfig{})
	if err != nil {
		t.Fatal(err)
	}
	c := certified{newRegistry(), filepath.Join(t.TempDir(), "self")}
	if _, err := authority.Issue(c.dir, "self", pki.Leaf{}); err != nil {
		t.Fatal(err)
	}
	return c, authority
}

func directoryOf(t *testing.T, agent server.Backend) *admin.Directory {
	path := filepath.Join(sockettest.ShortDir(t), "a.sock")
	s, err := socket.Listen(path)
	if err != nil {
		t.Fatal(err)
	}
	srv := server.Serve(s, agent, slog.New(slog.DiscardHandler))
	t.Cleanup(func() { _ = srv.Close() })
	d, _ := openDirectory(t, path)
	return d
}

func TestDirectoryGetsRevocationsFromItsAgent(t *testing.T) {
	t.Parallel()
	c, authority := newCertified(t)
	agent := feeding{c, make(chan chan api.IdentityFeed, 8)}
	var lists [][]byte
	for _, text := range []string{"node:a", "node:a\nnode:b", "node:a\nnode:b\nnode:c"} {
		signed, err := authority.SignRevoked([]byte(text), lists...)
		if err != nil {
			t.Fatal(err)
		}
		lists = append(lists, signed)
	}

	go func() { <-agent.calls <- api.IdentityFeed{Revoked: lists[0]} }()
	id := access.HostOf(directoryOf(t, agent)).Identity
	if !pki.HasPublished(friend.Of(id).Published(), lists[0]) {
		t.Error("the Directory opened without the revocation list")
	}
	<-agent.calls <- api.IdentityFeed{Revoked: lists[1]}
	testwait.For(t, "a change arrives", func() bool {
		return pki.HasPublished(friend.Of(id).Published(), lists[1])
	})

	g := access.GateOf(id)
	g.Pause()
	again := <-agent.calls
	if g.IsOpen() {
		t.Error("after a pause the gate opened before the agent answered")
	}
	again <- api.IdentityFeed{Revoked: lists[2]}
	testwait.For(t, "the gate opens", g.IsOpen)
	if !pki.HasPublished(friend.Of(id).Published(), lists[2]) {
		t.Error("the gate opened without the latest revocation list")
	}
}

func TestDirectoryGetsTheCharterFromItsAgent(t *testing.T) {
	t.Parallel()
	c, authority := newCertified(t)
	agent := feeding{c, make(chan chan api.IdentityFeed, 8)}
	editor := charter.NewEditor(authority.Signer())
	revoking := func(name string) api.IdentityFeed {
		if err := editor.Revoke(name); err != nil {
			t.Fatal(err)
		}
		if _, err := editor.Sign(); err != nil {
			t.Fatal(err)
		}
		return api.IdentityFeed{Charter: editor.State().MissingFrom(nil).Public().Encode()}
	}

	first := revoking("a")
	go func() { <-agent.calls <- first }()
	id := access.HostOf(directoryOf(t, agent)).Identity
	if !friend.Of(id).Charter.State().Exists() {
		t.Error("the Directory opened without the charter")
	}
	<-agent.calls <- revoking("self")
	testwait.For(t, "a revocation arrives", func() bool {
		_, err := id.Peer(&tls.ConnectionState{PeerCertificates: []*x509.Certificate{id.Certificate()}})
		return errors.Is(err, identity.ErrRevoked)
	})
}
