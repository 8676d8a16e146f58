package sp_test

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/parley-mesh/parley/identity"
	"github.com/parley-mesh/parley/internal/auth/access"
	"github.com/parley-mesh/parley/internal/auth/pki"
	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/sp"
	"go.nanomsg.org/mangos/v3/protocol/pub"
	"go.nanomsg.org/mangos/v3/protocol/rep"
	"go.nanomsg.org/mangos/v3/protocol/req"
	"go.nanomsg.org/mangos/v3/protocol/sub"
)

// certified returns a fakeCluster whose nodes have certificates from one CA.
func certified(t *testing.T, names ...string) (w *fakeCluster, nodes []*fakeNode) {
	t.Helper()
	a, err := pki.NewAuthority("cluster", pki.AuthorityConfig{})
	if err != nil {
		t.Fatal(err)
	}
	w = newFakeCluster(t)
	for _, name := range names {
		dir := filepath.Join(t.TempDir(), name)
		if _, err := a.Issue(dir, name, pki.Leaf{}); err != nil {
			t.Fatal(err)
		}
		c := w.node(name)
		if c.id, err = identity.Load(dir); err != nil {
			t.Fatal(err)
		}
		access.HostOf(c).Identity = c.id
		nodes = append(nodes, c)
	}
	return w, nodes
}

// revoke makes c reject the certificates of node.
func (c *fakeNode) revoke(node string) {
	c.t.Helper()
	c.write(pki.FileRevoked, []byte("node:"+node))
}

// write replaces a file in c's identity directory and reloads the identity.
func (c *fakeNode) write(file string, b []byte) {
	c.t.Helper()
	if err := os.WriteFile(filepath.Join(c.id.Dir(), file), b, 0o600); err != nil {
		c.t.Fatal(err)
	}
	if changed, err := c.id.Reload(); !changed || err != nil {
		c.t.Fatalf("Reload = %v, %v, want true, nil", changed, err)
	}
}

// replyWithPeer returns a handler that counts requests and replies with the sender's identity.
func replyWithPeer(asked *atomic.Int32) func(context.Context, sp.Inbound) []byte {
	return func(_ context.Context, in sp.Inbound) []byte {
		asked.Add(1)
		return []byte(in.Peer)
	}
}

func offerReplier(t *testing.T, dir sp.Directory, name string, asked *atomic.Int32, cfg sp.Config) *sp.Replier {
	t.Helper()
	r, err := sp.NewReplier(replyWithPeer(asked), quiet(cfg))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { r.Close() })
	if _, err := r.Offer(dir, name); err != nil {
		t.Fatal(err)
	}
	return r
}

func followRequester(t *testing.T, dir sp.Directory, name string, cfg sp.Config) *sp.Requester {
	t.Helper()
	r, err := sp.FollowRequester(dir, name, quiet(cfg))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { r.Close() })
	return r
}

// If nodes have certificates, Offer and Follow use mutual TLS by default, and a provider with another node's
// certificate is rejected.
func TestNamedConnectionsAreAuthenticated(t *testing.T) {
	t.Parallel()
	w, nodes := certified(t, "a", "b", "c")
	a, b, c := nodes[0], nodes[1], nodes[2]
	var asked atomic.Int32
	r := offerReplier(t, a, "thing", &asked, sp.Config{})
	f := followRequester(t, b, "thing", sp.Config{})
	reply, err := f.Request(within(t, soon), []byte("who am I?"))
	if p, _ := friend.Of(new(identity.Identity)).ParsePeer(string(reply)); err != nil || p == nil || p.Name != "b" {
		t.Fatalf("got %q, %v, want the identity of b", reply, err)
	}
	if url := r.URL(); !strings.HasPrefix(url, "tls+tcp://") {
		t.Errorf("URL = %s, want tls+tcp://", url)
	}

	for range 20 { // other programs on the same node
		if _, err := followRequester(t, b, "thing", sp.Config{}).Request(within(t, soon), nil); err != nil {
			t.Fatal(err)
		}
	}

	// The directory lists c at a's address.
	at, err := b.Lookup("a", "thing/rep")
	if err != nil {
		t.Fatal(err)
	}
	w.set("c", "wrong/rep", at.URL, 1)
	wrong := followRequester(t, b, "wrong", sp.Config{})
	testwait.For(t, "the provider is rejected", func() bool {
		peers := wrong.Peers()
		return len(peers) == 1 && errors.Is(peers[0].Err, sp.ErrIdentity) && errors.Is(peers[0].Err, identity.ErrNotMeant)
	})
	// A provider without TLS is dialed only if the follower sets Plain.
	plain := offerReplier(t, c, "plain", &asked, sp.Config{Plain: true})
	if url := plain.URL(); !strings.HasPrefix(url, "tcp://") {
		t.Errorf("URL = %s, want tcp://", url)
	}
	secure := followRequester(t, b, "plain", sp.Config{})
	testwait.For(t, "the plain provider is not dialed", func() bool {
		peers := secure.Peers()
		return len(peers) == 1 && errors.As(peers[0].Err, new(*sp.URLError)) && strings.Contains(peers[0].Err.Error(), "dial the address directly")
	})
	if n := asked.Load(); n != 21 {
		t.Errorf("%d requests were handled, want 21", n)
	}
	onPurpose := followRequester(t, b, "plain", sp.Config{Plain: true})
	if reply, err := onPurpose.Request(within(t, soon), nil); err != nil || len(reply) != 0 {
		t.Errorf("plain request: got %q, %v, want an empty peer name", reply, err)
	}
}

// Revocation closes both accepted and dialed connections.
func TestRevokedPeersAreDisconnected(t *testing.T) {
	t.Parallel()
	_, nodes := certified(t, "a", "b", "c")
	a, b, c := nodes[0], nodes[1], nodes[2]
	var asked atomic.Int32
	r := offerReplier(t, a, "thing", &asked, sp.Config{})
	fb, fc := followRequester(t, b, "thing", sp.Config{}), followRequester(t, c, "thing", sp.Config{})
	for _, f := range []*sp.Requester{fb, fc} {
		if _, err := f.Request(within(t, soon), nil); err != nil {
			t.Fatal(err)
		}
	}
	a.revoke("b")
	testwait.For(t, "the peer is disconnected", func() bool { return r.Stats().Pipes == 1 })
	testwait.For(t, "the peer cannot reconnect", func() bool { return errors.Is(fb.Peers()[0].Err, sp.ErrIdentity) })
	if _, err := fc.Request(within(t, soon), nil); err != nil {
		t.Errorf("request from the unrevoked node: %v", err)
	}
	c.revoke("a")
	testwait.For(t, "the dialer closes its connection", func() bool { return r.Stats().Pipes == 0 })
}

// The provider's policy controls who may connect, including to mangos sockets. A policy change closes connections
// that it no longer allows.
func TestPolicyRestrictsFollowers(t *testing.T) {
	t.Parallel()
	_, nodes := certified(t, "a", "b", "c")
	a, b, c := nodes[0], nodes[1], nodes[2]
	a.write(pki.FilePolicy, []byte("node:b sp thing\nnode:* send *\n"))
	var asked atomic.Int32
	r := offerReplier(t, a, "thing", &asked, sp.Config{})
	from := stock(t, rep.NewSocket)
	a.listen(from, "other")
	fb, fc := followRequester(t, b, "thing", sp.Config{}), followRequester(t, c, "thing", sp.Config{})
	other := followRequester(t, b, "other", sp.Config{})
	if _, err := fb.Request(within(t, soon), nil); err != nil {
		t.Fatal(err)
	}
	testwait.For(t, "the other followers report a rejection", func() bool {
		return !slices.ContainsFunc([]*sp.Requester{fc, other}, func(f *sp.Requester) bool {
			p := f.Peers()
			return len(p) == 0 || p[0].Err == nil || !strings.Contains(p[0].Err.Error(), "the peer rejects this connection")
		})
	})
	a.write(pki.FilePolicy, []byte("node:c sp thing\n"))
	testwait.For(t, "b is disconnected", func() bool { return fb.Peers()[0].Err != nil })
	if _, err := fc.Request(within(t, soon), nil); err != nil {
		t.Error(err)
	}
	if s := r.Stats(); s.Accepted != 2 || asked.Load() != 2 {
		t.Errorf("stats = %+v and %d requests, want Accepted 2 and 2 requests", s, asked.Load())
	}
}

// A follower's policy can restrict which nodes may offer a name. None of its sockets then sends to other providers.
func TestPolicyRestrictsProviders(t *testing.T) {
	t.Parallel()
	_, nodes := certified(t, "a", "b", "c")
	a, b, c := nodes[0], nodes[1], nodes[2]
	var honest, other atomic.Int32
	offerReplier(t, a, "payments", &honest, sp.Config{})
	offerReplier(t, c, "payments", &other, sp.Config{})
	offerReplier(t, c, "rates", &other, sp.Config{})
	f := followRequester(t, b, "payments", sp.Config{})
	testwait.For(t, "both providers get requests", func() bool {
		_, err := f.Request(within(t, soon), nil)
		return err == nil && honest.Load() > 0 && other.Load() > 0
	})
	b.write(pki.FilePolicy, []byte("node:a offer pay*\n"))
	refused := func() bool {
		return slices.ContainsFunc(f.Peers(), func(p sp.PeerInfo) bool {
			return p.Node == "c" && p.Err != nil && strings.Contains(p.Err.Error(), "the policy does not allow it: offer payments")
		})
	}
	testwait.For(t, "c is refused", refused)
	before := other.Load()
	for range 20 {
		if _, err := f.Request(within(t, soon), nil); err != nil {
			t.Fatal(err)
		}
	}
	offerReplier(t, c, "payouts", &other, sp.Config{})
	err := stock(t, req.NewSocket).DialOptions(b.url("payouts"), map[string]any{sp.OptionConfig: quiet(sp.Config{})})
	if err == nil || !strings.Contains(err.Error(), "offer payouts") {
		t.Errorf("mangos dial = %v, want a policy error for \"offer payouts\"", err)
	}
	if other.Load() != before {
		t.Errorf("c received %d requests, want 0", other.Load()-before)
	}
	if _, err := followRequester(t, b, "rates", sp.Config{}).Request(within(t, soon), nil); err != nil {
		t.Errorf("request to a name that the policy does not cover: %v", err)
	}
}

// Removing a CA from ca.crt closes the connections of its peers. Peers of the remaining CA stay connected.
func TestPeersOfRemovedCAAreDisconnected(t *testing.T) {
	t.Parallel()
	w, former := certified(t, "a")
	_, others := certified(t, "b", "c")
	a, b, c := former[0], w.node("b"), w.node("c")
	b.id, c.id = others[0].id, others[1].id
	access.HostOf(b).Identity, access.HostOf(c).Identity = b.id, c.id
	authorities := func(c *fakeNode) []byte {
		t.Helper()
		text, err := os.ReadFile(filepath.Join(c.id.Dir(), pki.FileAuthority))
		if err != nil {
			t.Fatal(err)
		}
		return text
	}
	before, after := authorities(a), authorities(b)
	for _, node := range []*fakeNode{a, b, c} {
		node.write(pki.FileAuthority, slices.Concat(before, after))
	}
	var asked atomic.Int32
	r := offerReplier(t, b, "thing", &asked, sp.Config{})
	fa, fc := followRequester(t, a, "thing", sp.Config{}), followRequester(t, c, "thing", sp.Config{})
	for _, f := range []*sp.Requester{fa, fc} {
		if _, err := f.Request(within(t, soon), nil); err != nil {
			t.Fatal(err)
		}
	}
	b.write(pki.FileAuthority, after)
	testwait.For(t, "the peer is disconnected", func() bool { return r.Stats().Pipes == 1 })
	testwait.For(t, "the peer cannot reconnect", func() bool { return errors.Is(fa.Peers()[0].Err, sp.ErrIdentity) })
	if accepted := r.Stats().Accepted; accepted != 2 {
		t.Errorf("Accepted = %d, want 2", accepted)
	}
	if _, err := fc.Request(within(t, soon), nil); err != nil {
		t.Errorf("request from the peer of the remaining CA: %v", err)
	}
}

func TestNamedMangosConnectionsAreAuthenticated(t *testing.T) {
	w, nodes := certified(t, "a", "b", "c")
	a, b := nodes[0], nodes[1]
	from, to := stock(t, pub.NewSocket), stock(t, sub.NewSocket)
	_ = to.SetOption("SUBSCRIBE", "")
	leads := watchPipes(to)
	a.listen(from, "prices")
	at, err := b.Lookup("a", "prices/pub")
	if err != nil || !strings.HasPrefix(at.URL, "tls+tcp://") {
		t.Fatalf("Lookup = %v, %v, want a tls+tcp:// URL", at, err)
	}
	w.set("c", "prices/pub", at.URL, 1)
	b.follow(to, "prices")
	testwait.For(t, "the socket is connected only to a", leads.connectedTo("a"))
	reaches(t, from, to, "secret")
	b.revoke("a")
	testwait.For(t, "a is revoked", leads.connectedTo())
}

// An accepted connection reports its node, and revocation still closes it after its listener is withdrawn.
func TestRevocationAfterWithdraw(t *testing.T) {
	_, nodes := certified(t, "a", "b")
	rep := made(sp.NewReplier(func(_ context.Context, in sp.Inbound) []byte { return []byte(in.Node) }, quiet(sp.Config{})))(t)
	url, err := rep.Offer(nodes[0], "x")
	must(t, err)
	req := newRequester(t, url, sp.Config{Identity: nodes[1].id})
	for _, want := range []error{nil, sp.ErrNoEndpoint} {
		var x sp.Exchange
		if err := req.Do(within(t, soon), &x); x.Node != "a" || string(x.Reply) != "b" {
			t.Fatalf("got %+v, %v, want Node \"a\" and Reply \"b\"", x, err)
		}
		wantErr(t, rep.Withdraw("x"), want)
	}
	nodes[0].revoke("b")
	testwait.For(t, "the connection ends", func() bool { return req.Stats().Pipes == 0 })
}
