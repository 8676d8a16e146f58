package cluster

import (
	"errors"
	"net/netip"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/memberlist"
	"github.com/parley-mesh/parley/cluster/internal/part"
	"github.com/parley-mesh/parley/cluster/internal/wire"
	"github.com/parley-mesh/parley/identity"
	"github.com/parley-mesh/parley/internal/auth/pki"
	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
)

func TestNodeWithInvalidCertificateReceivesNoGossip(t *testing.T) {
	testwait.Heavy(t)
	for why, lifetime := range map[string]time.Duration{"revoked": time.Hour, "expired": 10 * time.Second} {
		t.Run(why, func(t *testing.T) {
			simulated(t, func(t *testing.T) {
				w := newPKI(t)
				a, b := w.start(t, "a"), w.start(t, "b")
				out := start(t, "out", withSecurity(w.security(t, "out", pki.Leaf{Lifetime: lifetime})))
				join(t, b, a)
				join(t, out, a)
				converge(t, a, b, out)
				heard, leaked := attach(t, b), attach(t, out)
				peers := a.port.Peers().ByInstance
				_, err := a.port.Call(t.Context(), "out", nil) // opens a link
				must(t, err)
				time.Sleep(11 * time.Second)
				if why == "revoked" {
					for _, n := range []*Node{a, b} {
						writeRevoked(t, n.identity, "serial:"+out.identity.Certificate().SerialNumber.Text(16))
						must(t, n.ReloadIdentity())
					}
				}

				for range 10 {
					for _, name := range []string{out.key, b.key, "other", ""} {
						for _, peer := range peers {
							_ = a.port.SendPacket(peer, []byte("secret"))
							_, _ = a.port.Call(t.Context(), peer.Name, []byte("secret"))
						}
						if _, err := out.port.Call(t.Context(), "b", nil); err == nil {
							t.Error("a member answered a call of the rejected node")
						}
						probeAs(t, out, name, a)
						time.Sleep(time.Second)
					}
				}
				if slices.Contains(leaked.got(), "secret") || !slices.Contains(heard.got(), "secret") {
					t.Errorf("the rejected node received %q and a member %q, want the secret only at the member", leaked.got(), heard.got())
				}
				if held := a.ml.NumMembers(); held != 2 {
					t.Errorf("memberlist has %d live nodes, want 2", held)
				}

				renew(t, w, out)
				converge(t, a, b, out)
			})
		})
	}
}

// probeAs sends a probe that claims name as its sender.
func probeAs(t *testing.T, from *Node, name string, to *Node) {
	source := netip.MustParseAddrPort(from.Addr())
	ping := wire.Message(wire.KindPing, "SeqNo", uint32(1), "Node", to.key,
		"SourceAddr", string(source.Addr().AsSlice()), "SourcePort", uint32(source.Port()), "SourceNode", name)
	_, err := from.transport.WriteToAddress(wire.Labeled(from.settings.Cluster, ping), memberlist.Address{Name: to.key, Addr: to.Addr()})
	must(t, err)
}

func renew(t *testing.T, w *testPKI, n *Node) {
	_, err := w.authority.Issue(n.identity.Dir(), n.name, pki.Leaf{})
	must(t, err)
	must(t, n.ReloadIdentity())
}

func TestRevokedMemberLeavesTheList(t *testing.T) {
	simulated(t, func(t *testing.T) {
		w := newPKI(t)
		a, running, off := w.start(t, "a"), w.start(t, "running"), w.start(t, "off")
		join(t, running, a)
		join(t, off, a)
		converge(t, a, running, off)
		must(t, off.Close())
		waitStatus(t, a, "off", Failed)
		writeRevoked(t, a.identity, "node:running\nnode:off\n")
		must(t, a.ReloadIdentity())

		time.Sleep(2 * revokedRetention)
		if members := a.Members(); len(members) != 1 || len(friend.Of(a).Expected("", 0)) > 0 {
			t.Errorf("got members %v, want only the node itself and no expected members", members)
		}
		for _, name := range []string{"running", "off"} {
			if _, err := a.Lookup(name, "mail"); !errors.Is(err, identity.ErrRevoked) {
				t.Errorf("Lookup of %s: got %v, want ErrRevoked", name, err)
			}
			_, err := a.Forget(name)
			must(t, err)
		}

		writeRevoked(t, a.identity, "# nobody")
		waitStatus(t, a, "running", Alive)
	})
}

func TestExpiredNodesFindEachOtherAfterRenewal(t *testing.T) {
	testwait.Heavy(t)
	simulated(t, func(t *testing.T) {
		w, brief := newPKI(t), pki.Leaf{Lifetime: 10 * time.Second}
		seed := w.start(t, "seed")
		a, b := start(t, "a", withSecurity(w.security(t, "a", brief))), start(t, "b", withSecurity(w.security(t, "b", brief)))
		join(t, a, seed)
		join(t, b, seed)
		converge(t, seed, a, b)
		must(t, seed.Leave(t.Context()))
		for _, n := range []*Node{a, b} {
			time.Sleep(time.Minute)
			renew(t, w, n)
		}
		waitStatus(t, a, "b", Alive)
		waitStatus(t, b, "a", Alive)
	})
}

func TestConnectionsAreCheckedOnlyWhenTheirVerdictCanChange(t *testing.T) {
	simulated(t, func(t *testing.T) {
		w := newPKI(t)
		n := w.start(t, "a")
		time.Sleep(part.ReloadInterval)
		brief := w.security(t, "brief", pki.Leaf{Lifetime: 2 * time.Minute}).Identity.Certificate()
		var checks atomic.Int64
		var closed atomic.Bool
		defer n.verifier.guard(&funcCloser{func() { closed.Store(true) }}, func() error {
			checks.Add(1)
			return friend.Of(n.identity).Remember(brief.Raw)
		})()

		time.Sleep(time.Minute)
		if checks.Load() != 1 || closed.Load() {
			t.Errorf("got %d checks while nothing changed, want 1 and an open connection", checks.Load())
		}
		time.Sleep(time.Until(brief.NotAfter) + part.ReloadInterval + time.Second)
		if !closed.Load() {
			t.Error("the connection is still open after its certificate expired")
		}
	})
}
