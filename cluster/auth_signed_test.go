package cluster

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/hashicorp/memberlist"
	"github.com/parley-mesh/parley/cluster/internal/roster"
	"github.com/parley-mesh/parley/cluster/internal/self"
	"github.com/parley-mesh/parley/cluster/internal/wire"
	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/identity"
	"github.com/parley-mesh/parley/internal/auth/pki"
	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
)

// A testPKI is a CA and the gossip key that its nodes share.
type testPKI struct {
	authority *pki.Authority
	keys      *Keyring
}

func newPKI(t testing.TB) *testPKI {
	t.Helper()
	a, err := pki.NewAuthority(testCluster(t), pki.AuthorityConfig{})
	if err != nil {
		t.Fatal(err)
	}
	keys, err := NewKeyring([]byte("0123456789abcdef"))
	if err != nil {
		t.Fatal(err)
	}
	return &testPKI{a, keys}
}

func (w *testPKI) security(t testing.TB, name string, leaf pki.Leaf) *Security {
	t.Helper()
	dir := filepath.Join(t.TempDir(), name)
	if _, err := w.authority.Issue(dir, name, leaf); err != nil {
		t.Fatal(err)
	}
	id, err := identity.Load(dir)
	if err != nil {
		t.Fatal(err)
	}
	return &Security{Identity: id, Keys: w.keys}
}

func (w *testPKI) start(t testing.TB, name string, options ...option) *Node {
	t.Helper()
	s := w.security(t, name, pki.Leaf{})
	return start(t, name, append([]option{func(c *Config) { c.Security = s }}, options...)...)
}

func TestSignedRecordsAdvertiseTLSEndpoints(t *testing.T) {
	simulated(t, func(t *testing.T) {
		w := newPKI(t)
		a, b := w.start(t, "a"), w.start(t, "b")
		join(t, b, a)
		converge(t, a, b)
		if err := b.Advertise("mail", ":1234"); err != nil {
			t.Fatal(err)
		}
		testwait.For(t, "the service is known", func() bool {
			e, err := a.Lookup("b", "mail")
			return err == nil && e.URL == "tls+tcp://127.0.0.1:1234"
		})
		t.Logf("%d bytes of metadata", b.Stats().MetadataBytes)
	})
}

// recordOf returns the signed record that n currently gossips about itself.
func recordOf(n *Node) []byte { return n.roster.Self().Raw }

// A forged verdict with the highest incarnation cannot be refuted in memberlist. The victim passes liveness checks
// and stays a member, even for nodes that join later.
func TestMemberSurvivesForgedVerdict(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		what string
		kind byte
		from string // empty means the victim itself
	}{{"suspect", wire.KindSuspect, "somebody"}, {"dead", wire.KindDead, "somebody"}, {"left", wire.KindDead, ""}} {
		t.Run(c.what, func(t *testing.T) {
			simulated(t, func(t *testing.T) {
				w := newPKI(t)
				a, b, evil := w.start(t, "a"), w.start(t, "b"), w.start(t, "evil")
				join(t, b, a)
				join(t, evil, a)
				converge(t, a, b, evil)
				events := watch(t, a)
				f := &forger{t, evil}
				from := c.from
				if from == "" {
					from = b.key
				}
				for _, n := range []*Node{a, evil} {
					f.gone(n, c.kind, b.key, from, lastIncarnation)
				}
				testwait.For(t, "memberlist accepts the forgery", func() bool { return a.ml.NumMembers() == 2 })
				testwait.For(t, "b is checked", func() bool { return a.Stats().Asked > 0 })
				f.alive(a, b.key, evil.transport.Advertise, recordOf(b), lastIncarnation)
				testwait.For(t, "the forged address is rejected", func() bool { return a.Stats().Rejected.Address > 0 })
				if err := b.Advertise("mail", ":1234"); err != nil {
					t.Fatal(err)
				}
				testwait.For(t, "a learns of b's new service", func() bool { _, err := a.Lookup("b", "mail"); return err == nil })
				late := w.start(t, "late")
				join(t, late, a)
				testwait.For(t, "late finds b", func() bool { _, err := late.Lookup("b", "mail"); return err == nil })
				if words := events.of("b"); words != "updated" {
					t.Errorf("got unexpected events %q for b", words)
				}
				if err := b.Leave(testContext(t)); err != nil {
					t.Fatal(err)
				}
				waitStatus(t, a, "b", Left)
				waitStatus(t, late, "b", Left)
			})
		})
	}
}

// Forged and replayed requests in a node's name do not use up its reply rate limit.
func TestForgedRequestsDoNotStarveReplies(t *testing.T) {
	simulated(t, func(t *testing.T) {
		w := newPKI(t)
		a, b, evil := w.start(t, "a", func(c *Config) {
			c.Profile = LAN                                                          // for its longer timeouts
			c.hooks.memberlist = func(c *memberlist.Config) { c.ProbeInterval /= 4 } // so that checks are more frequent
		}), w.start(t, "b"), w.start(t, "evil")
		join(t, b, a)
		join(t, evil, a)
		converge(t, a, b, evil)
		events := watch(t, a)
		query := wirefmt.ServiceQuery{Token: 1, Owner: b.Instance(), From: "a", FromInstance: a.Instance(), Stream: true}
		services, err := query.Append(nil)
		if err != nil {
			t.Fatal(err)
		}
		f := &forger{t, evil}
		var msgs [][]byte
		for _, from := range []*Node{a, evil} {
			request := wire.Request{Kind: wire.MsgQuery, Number: 1, Body: services}
			request.Seal, err = from.publisher.Seal(wire.PurposeRequest, request.Signed()...)
			must(t, err)
			msg := request.Payload()
			msgs = append(msgs, wire.UserMsg(wire.MsgQuery, msg), wire.UserMsg(wire.MsgQuery, services))
		}
		stop := f.flood(b, msgs...)
		defer stop()
		for _, n := range []*Node{a, evil} {
			f.gone(n, wire.KindDead, b.key, "somebody", lastIncarnation)
		}
		var last string
		for i := range 20 {
			last = fmt.Sprint("one-of-many-services/", i)
			if err := b.Advertise(last, ":1234"); err != nil {
				t.Fatal(err)
			}
		}
		testwait.For(t, "a learns what b offers", func() bool { _, err := a.Lookup("b", last); return err == nil })
		testwait.For(t, "b answers repeated checks", func() bool { return a.Stats().Asked > 4 })
		if words := events.of("b"); strings.Contains(words, "failed") {
			t.Errorf("got unexpected events %q for b", words)
		}
	})
}

func TestMemberReturnsAfterForgedVerdictDuringPartition(t *testing.T) {
	simulated(t, func(t *testing.T) {
		w, partition := newPKI(t), newPartition()
		proven := func(name string, side int) *Node {
			s := w.security(t, name, pki.Leaf{})
			return partition.start(t, name, side, func(c *Config) { c.Security = s })
		}
		a, evil, b := proven("a", 0), proven("evil", 0), proven("b", 1)
		join(t, b, a)
		join(t, evil, a)
		converge(t, a, b, evil)
		partition.set(true)
		f := &forger{t, evil}
		f.gone(a, wire.KindDead, b.key, "somebody", lastIncarnation)
		waitStatus(t, a, "b", Failed)
		partition.set(false)
		waitStatus(t, a, "b", Alive)
		if a.ml.NumMembers() != 2 {
			t.Log("memberlist had forgotten the forgery already")
		}
		converge(t, a, b, evil)
	})
}

// A holder of the gossip key can neither move a node nor bring back its old record.
func TestForgedAliveMessagesAreRejected(t *testing.T) {
	simulated(t, func(t *testing.T) {
		w := newPKI(t)
		a, b, evil := w.start(t, "a"), w.start(t, "b"), w.start(t, "evil")
		old := recordOf(b)
		if err := b.Advertise("mail", ":1234"); err != nil {
			t.Fatal(err)
		}
		join(t, b, a)
		join(t, evil, a)
		converge(t, a, b, evil)
		f := &forger{t, evil}
		good := func() {
			t.Helper()
			if e, err := a.Lookup("b", "mail"); err != nil || e.URL != "tls+tcp://127.0.0.1:1234" {
				t.Errorf("Lookup of b's mail: got %v, %v; want tls+tcp://127.0.0.1:1234", e, err)
			}
		}
		elsewhere := evil.transport.Advertise
		f.alive(a, b.key, elsewhere, recordOf(b), lastIncarnation)
		testwait.For(t, "the address is refused", func() bool { return a.Stats().Rejected.Address > 0 })
		good()

		plain := wirefmt.Metadata{Name: "b", Instance: b.instance, Epoch: b.Epoch(), Services: map[string]string{"mail": ":666"}}
		meta, err := plain.Append(nil)
		if err != nil {
			t.Fatal(err)
		}
		f.alive(a, b.key, b.transport.Advertise, meta, lastIncarnation)
		testwait.For(t, "unsigned metadata is rejected", func() bool { return a.Stats().Rejected.Unsigned > 0 })
		good()

		r := wirefmt.Record{Addr: elsewhere, Stamp: 1 << 50, Metadata: meta}
		if r.Seal, err = evil.identity.Seal(wire.PurposeRecord, r.Signed(nil)); err != nil {
			t.Fatal(err)
		}
		if meta, err = r.Append(nil); err != nil {
			t.Fatal(err)
		}
		f.alive(a, b.key, elsewhere, meta, lastIncarnation)
		testwait.For(t, "another node's signature is rejected", func() bool { return a.Stats().Rejected.Proof > 0 })
		good()

		// The old record is validly signed, so memberlist accepts it and then ignores later updates.
		f.alive(a, b.key, b.transport.Advertise, old, lastIncarnation)
		testwait.For(t, "memberlist accepts the old record", func() bool {
			a.roster.RLock()
			defer a.roster.RUnlock()
			return a.table.InMemberlist[b.key] < a.table.Get(b.key).Stamp
		})
		good()
		if err := b.Advertise("more", ":4321"); err != nil {
			t.Fatal(err)
		}
		testwait.For(t, "a learns of b's new service", func() bool { _, err := a.Lookup("b", "more"); return err == nil })
		good()
	})
}

// When signed metadata is full, services are moved out to make space for tags. Advertise never fails for lack of
// space.
func TestTagsDisplaceServicesFromSignedMetadata(t *testing.T) {
	simulated(t, func(t *testing.T) {
		w := newPKI(t)
		a, b := w.start(t, "a"), w.start(t, "a-node-with-quite-a-long-name")
		join(t, b, a)
		services := []string{"unicast/rep", "unicast/pull", "mail", "a-service-with-a-rather-long-name"}
		advertise := func(from int) {
			t.Helper()
			for i, s := range services[from:] {
				if err := b.Advertise(s, fmt.Sprint(":", 1000+i)); err != nil {
					t.Fatal(err)
				}
			}
		}
		advertise(0)
		if len(metadataOf(t, b).Services) == 0 {
			t.Error("the metadata contains no services")
		}
		tags, length := map[string]string{}, 0
		var limit *codec.LimitError
		for ; ; length++ {
			tags["t"] = strings.Repeat("x", length)
			if err := b.SetTags(tags); err != nil {
				if !errors.As(err, &limit) || limit.Limit != wirefmt.MaxMetadata {
					t.Fatal(err)
				}
				break
			}
		}
		if length < 80 {
			t.Errorf("tags of only %d bytes fit, want at least 80", length)
		}
		services = append(services, "one/more", "another")
		advertise(4)
		for _, s := range services {
			testwait.For(t, s+" is known", func() bool { _, err := a.Lookup(b.Name(), s); return err == nil })
		}
		if err := b.Leave(testContext(t)); err != nil {
			t.Fatal(err)
		}
		waitStatus(t, a, b.Name(), Left)
	})
}

func TestReplayedRecordOfEarlierInstanceIsRejected(t *testing.T) {
	simulated(t, func(t *testing.T) {
		w := newPKI(t)
		a, evil := w.start(t, "a"), w.start(t, "evil")
		join(t, evil, a)
		s := w.security(t, "b", pki.Leaf{})
		secured := func(c *Config) { c.Security = s }
		first := start(t, "b", secured, withEpoch(1000))
		key, addr, record := first.key, first.transport.Advertise, recordOf(first)
		if err := first.Close(); err != nil {
			t.Fatal(err)
		}
		second := start(t, "b", secured, withEpoch(2000))
		join(t, second, a)
		converge(t, a, evil, second)
		(&forger{t, evil}).alive(a, key, addr, record, lastIncarnation)
		testwait.For(t, "the stale record is rejected", func() bool { return a.Stats().Rejected.Stale > 0 })
		if m, _ := a.Member("b"); m.Instance != second.Instance() || a.liveInstances("b") != 1 {
			t.Errorf("got member %+v, want the second instance as the only live one", m)
		}
		if err := second.Close(); err != nil {
			t.Fatal(err)
		}
		waitStatus(t, a, "b", Failed)
		// An instance whose clock went backwards learns of the higher epoch and raises its own.
		third := start(t, "b", secured, withEpoch(1500))
		join(t, third, a)
		converge(t, a, evil, third)
		if third.Epoch() <= 2000 {
			t.Errorf("got epoch %d, want more than 2000", third.Epoch())
		}
	})
}

// Replayed records exhaust a name's rate limit for new instances. The real instance must still be listed.
func TestReplayedInstancesDoNotHideRealInstance(t *testing.T) {
	t.Parallel()
	for _, goes := range []bool{false, true} {
		t.Run(fmt.Sprint("come and go ", goes), func(t *testing.T) {
			simulated(t, func(t *testing.T) {
				w := newPKI(t)
				a, s, addr := w.start(t, "a"), w.security(t, "b", pki.Leaf{}), netip.MustParseAddrPort("127.0.0.1:1")
				last := uint64(1) // the next instance to replay
				repeat := func() {
					for ; announceSigned(t, a, s, wirefmt.Metadata{Instance: last}, addr) == nil; last++ {
						if goes {
							callbacks(a).NotifyLeave(&memberlist.Node{Name: roster.Key("b", last)})
						}
					}
				}
				for i, meet := range []func(b *Node){
					func(b *Node) { join(t, b, a) },
					func(b *Node) { a.liveness.MergeRecord(recordOf(b)) },
				} {
					b := start(t, "b", withSecurity(s), withEpoch(uint64(1e6+i)))
					repeat()
					meet(b)
					there := func() bool {
						repeat()
						m, _ := a.Member("b")
						return m.Instance == b.Instance() && m.Status == Alive
					}
					testwait.For(t, "b is listed as alive", there)
					last--
					callbacks(a).NotifyLeave(&memberlist.Node{Name: roster.Key("b", last)})
					if !there() {
						t.Error("an earlier instance replaced the real one")
					}
					_ = b.Close()
					testwait.For(t, "b is gone", func() bool { return !there() })
				}
			})
		})
	}
}

// A node whose clock was a day ahead is killed and immediately restarts with the right time. The other nodes still
// list it as alive, with a higher epoch.
func TestRejoinAfterClockIsSetBack(t *testing.T) {
	simulated(t, func(t *testing.T) {
		w := newPKI(t)
		a, c := w.start(t, "a"), w.start(t, "c")
		join(t, c, a)
		s := w.security(t, "b", pki.Leaf{})
		secured := func(c *Config) { c.Security = s }
		first := start(t, "b", secured, withEpoch(uint64(time.Now().Add(24*time.Hour).UnixMilli())))
		join(t, first, a)
		converge(t, a, c, first)
		if err := first.Close(); err != nil {
			t.Fatal(err)
		}
		second := start(t, "b", secured)
		if _, err := second.Join(testContext(t), a.Addr()); err != nil {
			t.Fatal(err)
		}
		converge(t, a, c, second)
	})
}

func TestSecondNodeStopsWhenNodesShareCertificate(t *testing.T) {
	simulated(t, func(t *testing.T) {
		for _, epochs := range [][2]uint64{{1000, 2000}, {2000, 1000}} {
			w := newPKI(t)
			a := w.start(t, "a")
			s := w.security(t, "b", pki.Leaf{})
			var nodes []*Node
			for _, epoch := range epochs {
				n := start(t, "b", func(c *Config) { c.Security = s }, withEpoch(epoch))
				_, _ = n.Join(testContext(t), a.Addr()) // may fail because the name is taken
				nodes = append(nodes, n)
			}
			winner, loser := nodes[0], nodes[1]
			testwait.For(t, "the loser stops", func() bool { return errors.Is(loser.Err(), ErrNameTaken) })
			converge(t, a, winner)
		}
	})
}

func TestRevokedOrExpiredMemberIsRejected(t *testing.T) {
	simulated(t, func(t *testing.T) {
		w := newPKI(t)
		a, b := w.start(t, "a"), w.start(t, "b")
		brief := w.security(t, "brief", pki.Leaf{Lifetime: 8 * time.Second})
		c := start(t, "brief", func(c *Config) { c.Security = brief })
		join(t, b, a)
		join(t, c, a)
		converge(t, a, b, c)
		refused := func(name string, why error) {
			t.Helper()
			testwait.For(t, name+" is refused", func() bool {
				_, err := a.Lookup(name, "mail")
				return errors.Is(err, ErrUnproven) && errors.Is(err, why) && !errors.Is(err, ErrFailed)
			})
		}
		writeRevoked(t, a.identity, "node:b\n")
		if err := a.ReloadIdentity(); err != nil {
			t.Fatal(err)
		}
		if _, err := a.Lookup("b", "mail"); !errors.Is(err, identity.ErrRevoked) || len(friend.Of(a).Recipients("mail")) > 1 {
			t.Errorf("Lookup right after the revocation: got %v, want ErrRevoked and b not among the recipients", err)
		}
		refused("b", identity.ErrRevoked)
		writeRevoked(t, a.identity, "# nobody") // the node reloads the file automatically
		waitStatus(t, a, "b", Alive)
		refused("brief", identity.ErrExpired)
		if _, err := w.authority.Issue(brief.Identity.Dir(), "brief", pki.Leaf{Tags: map[string]string{"role": "guest"}}); err != nil {
			t.Fatal(err)
		}
		if _, err := brief.Identity.Reload(); err != nil {
			t.Fatal(err)
		}
		waitStatus(t, a, "brief", Alive)
	})
}

// A node reports that peers reject its certificate, until they accept it or it is renewed.
func TestNodeReportsRejectionOfItsCertificate(t *testing.T) {
	simulated(t, func(t *testing.T) {
		w := newPKI(t)
		a, b := w.start(t, "a"), w.start(t, "b")
		join(t, b, a)
		converge(t, a, b)
		revoke := func(line string) {
			t.Helper()
			writeRevoked(t, a.identity, line)
			if err := a.ReloadIdentity(); err != nil {
				t.Fatal(err)
			}
		}
		known := func(want bool) {
			t.Helper()
			testwait.For(t, fmt.Sprintf("a refusal is known: %t", want), func() bool {
				_ = b.exchanges.exchange(testContext(t), a.transport.Advertise)
				r := b.Stats().Refusal
				return want == (r.Node == "a" && strings.Contains(r.Reason, "it is revoked") && strings.Contains(r.Remedy, "parley ca issue") && !r.Time.IsZero()) &&
					want == (r != Refusal{})
			})
		}
		known(false)
		revoke("node:b")
		known(true)
		revoke("# nobody")
		known(false)
		revoke("serial:" + b.identity.Certificate().SerialNumber.Text(16))
		known(true)

		if r := a.Stats().Refusal; r != (Refusal{}) {
			t.Errorf("the rejecting node reports refusal %+v, want none", r)
		}

		if err := a.Close(); err != nil {
			t.Fatal(err)
		}
		waitStatus(t, b, "a", Failed)
		_, err := b.Lookup("a", "mail")
		if lookup, ok := errors.AsType[*LookupError](err); !ok || lookup.Refusal.Node != "a" || !errors.Is(err, ErrFailed) || !strings.Contains(err.Error(), "a rejects this node's certificate") {
			t.Errorf("Lookup of a: got %v, want ErrFailed with a's refusal", err)
		}
		_, err = b.GroupMembers("@workers")
		if !errors.Is(err, ErrEmptyGroup) || !strings.Contains(err.Error(), "a rejects this node's certificate") {
			t.Errorf("GroupMembers: got %v, want ErrEmptyGroup with a's refusal", err)
		}
		_, err = b.Lookup("c", "mail")
		if !errors.Is(err, ErrUnknownNode) || !strings.Contains(err.Error(), "a rejects this node's certificate") {
			t.Errorf("Lookup of an unknown node: got %v, want ErrUnknownNode with a's refusal", err)
		}

		if _, err := w.authority.Issue(b.identity.Dir(), "b", pki.Leaf{}); err != nil {
			t.Fatal(err)
		}
		if err := b.ReloadIdentity(); err != nil {
			t.Fatal(err)
		}
		if r := b.Stats().Refusal; r != (Refusal{}) {
			t.Errorf("got refusal %+v after the renewal, want none", r)
		}
	})
}

// A node is revoked after NotifyAlive accepts its record and before NotifyUpdate applies it.
func TestRevocationBetweenAcceptingAndApplyingRecord(t *testing.T) {
	simulated(t, func(t *testing.T) {
		w := newPKI(t)
		a, b := w.start(t, "a"), w.start(t, "b")
		join(t, b, a)
		converge(t, a, b)
		i := slices.IndexFunc(a.ml.Members(), func(m *memberlist.Node) bool { return m.Name == b.key })
		if i < 0 {
			t.Fatal("b is not in memberlist")
		}
		peer, d := *a.ml.Members()[i], callbacks(a)
		must(t, d.NotifyAlive(&peer))
		writeRevoked(t, a.identity, "node:b\n")
		if err := a.ReloadIdentity(); err != nil {
			t.Fatal(err)
		}
		d.NotifyUpdate(&peer)
		if _, err := a.Lookup("b", "mail"); !errors.Is(err, identity.ErrRevoked) || len(friend.Of(a).Recipients("mail")) > 0 {
			t.Errorf("Lookup: got %v, want ErrRevoked and no recipients", err)
		}
	})
}

// A thief with a stolen certificate gossips the highest epoch. Once that certificate is revoked, the real node joins
// with a new one.
func TestRejoinAfterStolenCertificateIsRevoked(t *testing.T) {
	simulated(t, func(t *testing.T) {
		w := newPKI(t)
		a, stolen, renewed := w.start(t, "a"), w.security(t, "b", pki.Leaf{}), w.security(t, "b", pki.Leaf{})
		thief := start(t, "b", withSecurity(stolen), withEpoch(self.MaxEpoch))
		join(t, thief, a)
		converge(t, a, thief)
		for _, id := range []*identity.Identity{a.identity, renewed.Identity} {
			writeRevoked(t, id, "serial:"+stolen.Identity.Certificate().SerialNumber.Text(16))
			if _, err := id.Reload(); err != nil {
				t.Fatal(err)
			}
		}
		testwait.For(t, "the thief is refused", func() bool { _, err := a.Lookup("b", "mail"); return errors.Is(err, identity.ErrRevoked) })
		b := start(t, "b", withSecurity(renewed))
		join(t, b, a)
		converge(t, a, b)
	})
}

// signed returns the signed record that an instance would gossip about itself.
func signed(t testing.TB, s *Security, md wirefmt.Metadata, addr netip.AddrPort) []byte {
	t.Helper()
	md.Name, md.Epoch = s.Identity.Name(), md.Instance
	encoded, err := md.Append(nil)
	if err != nil {
		t.Fatal(err)
	}
	r := wirefmt.Record{Addr: addr, Stamp: 1, Metadata: encoded}
	if r.Seal, err = s.Identity.Seal(wire.PurposeRecord, r.Signed(nil)); err != nil {
		t.Fatal(err)
	}
	meta, err := r.Append(nil)
	if err != nil {
		t.Fatal(err)
	}
	return meta
}

// announceSigned delivers a signed record to n through the memberlist callbacks.
func announceSigned(t testing.TB, n *Node, s *Security, md wirefmt.Metadata, addr netip.AddrPort) error {
	t.Helper()
	peer := &memberlist.Node{Name: roster.Key(s.Identity.Name(), md.Instance), Addr: addr.Addr().AsSlice(), Port: addr.Port(), PMin: 1, PMax: 5, PCur: 2, DMax: 1}
	peer.Meta = signed(t, s, md, addr)
	return deliverAlive(n, peer)
}

// A compromised node announces and removes instances as fast as it can. Only its own name reaches the rate limit.
func TestNewInstancesAreRateLimitedPerName(t *testing.T) {
	simulated(t, func(t *testing.T) {
		w := newPKI(t)
		a, addr := w.start(t, "a"), netip.MustParseAddrPort("127.0.0.1:1")
		mallory, began := w.security(t, "mallory", pki.Leaf{}), time.Now()
		var taken [2]int
		for i := range uint64(6 * roster.InstanceRate.Burst) {
			md := wirefmt.Metadata{Instance: i + 1, Observer: i%2 == 1}
			if err := announceSigned(t, a, mallory, md, addr); err == nil {
				taken[i%2]++
			} else if !errors.Is(err, roster.ErrInstances) {
				t.Fatal(err)
			}
			callbacks(a).NotifyLeave(&memberlist.Node{Name: roster.Key("mallory", i+1)})
			md.Leaving = true
			a.liveness.MergeRecord(signed(t, mallory, md, addr))
		}
		most := roster.InstanceRate.Burst + int(time.Since(began)/roster.InstanceRate.Every) + 1
		if min(taken[0], taken[1]) < roster.InstanceRate.Burst || max(taken[0], taken[1]) > most {
			t.Errorf("accepted %d instances, want %d to %d of each kind", taken, roster.InstanceRate.Burst, most)
		}
		if a.Stats().Rejected.Members == 0 {
			t.Error("got Rejected.Members 0, want more")
		}
		if err := announceSigned(t, a, w.security(t, "b", pki.Leaf{}), wirefmt.Metadata{Instance: 1}, addr); err != nil {
			t.Error(err)
		}
	})
}

// More verdicts arrive than can be checked concurrently. Live members stay listed while their checks are queued.
func TestLiveMemberSurvivesFloodOfVerdicts(t *testing.T) {
	simulated(t, func(t *testing.T) {
		w := newPKI(t)
		patient := func(c *Config) { c.Profile = WAN } // b may answer slowly on a busy machine
		a, b := w.start(t, "a", patient), w.start(t, "b")
		join(t, b, a)
		converge(t, a, b)
		events := watch(t, a)
		gone := make([]*memberlist.Node, 200) // more than can be checked concurrently
		a.roster.Lock()
		for i := range gone {
			r := testRecord(fmt.Sprint("gone", i), 1, 1, Alive)
			r.Addr = netip.MustParseAddrPort("127.0.0.1:1")
			a.roster.StoreLocked(r)
			gone[i] = &memberlist.Node{Name: r.Key}
		}
		a.roster.Unlock()
		for _, node := range gone {
			callbacks(a).NotifyLeave(node)
		}
		(&forger{t, b}).gone(a, wire.KindDead, b.key, "somebody", lastIncarnation)
		testwait.For(t, "memberlist accepts the forgery", func() bool { return a.ml.NumMembers() == 1 })
		for _, node := range gone {
			waitStatus(t, a, strings.Split(node.Name, "~")[0], Failed)
		}
		if words := events.of("b"); words != "" || status(a, "b") != Alive {
			t.Errorf("got unexpected events %q for b", words)
		}
	})
}

// BenchmarkForty measures how long forty nodes that join concurrently take to converge.
func BenchmarkForty(b *testing.B) {
	const nodes = 40
	w := newPKI(b)
	var proven [nodes]*Security
	for i := range proven {
		proven[i] = w.security(b, fmt.Sprint("node", i), pki.Leaf{})
	}
	for _, kind := range []string{"plain", "proven"} {
		b.Run(kind, func(b *testing.B) {
			for range b.N {
				b.StopTimer()
				all := make([]*Node, nodes)
				for i := range all {
					all[i] = start(b, fmt.Sprint("node", i), withKey("0123456789abcdef"), func(c *Config) {
						c.Profile, c.Cluster, c.Logger = LAN, w.authority.Cluster(), slog.New(slog.DiscardHandler)
						if kind == "proven" {
							c.Security, c.Key = proven[i], nil
						}
					})
				}
				b.StartTimer()
				var wg sync.WaitGroup
				for _, n := range all[1:] {
					wg.Go(func() { _, _ = n.Join(context.Background(), all[0].Addr()) })
				}
				wg.Wait()
				converge(b, all...)
				b.StopTimer()
				for _, n := range all {
					wg.Go(func() { _ = n.Close() })
				}
				wg.Wait()
			}
		})
	}
}

// An instance with a higher epoch has left. Either the clock has since been set back, or the instance used a stolen
// certificate that has been revoked.
func TestRestartBelowDepartedEpoch(t *testing.T) {
	simulated(t, func(t *testing.T) {
		for _, epoch := range []uint64{1 << 50, self.MaxEpoch} {
			w := newPKI(t)
			a, departed, b := w.start(t, "a"), w.start(t, "b", withEpoch(epoch)), w.start(t, "b")
			join(t, departed, a)
			must(t, departed.Leave(t.Context()))
			if epoch == self.MaxEpoch {
				for _, n := range []*Node{a, b} {
					writeRevoked(t, n.identity, "serial:"+departed.identity.Certificate().SerialNumber.Text(16))
					must(t, n.ReloadIdentity())
				}
			}
			time.Sleep(5 * time.Second)
			join(t, b, a)
			if time.Sleep(15 * time.Second); status(a, "b") != Alive {
				t.Errorf("after epoch %d: b is %s, want alive", epoch, status(a, "b"))
			}
		}
	})
}

func TestInstanceCannotMove(t *testing.T) {
	simulated(t, func(t *testing.T) {
		w := newPKI(t)
		a, b := w.start(t, "a"), w.start(t, "b")
		join(t, b, a)
		r, err := wirefmt.ParseRecord(recordOf(b))
		must(t, err)
		r.Addr, r.Stamp = netip.MustParseAddrPort("127.0.0.9:9"), r.Stamp+1
		seal, err := b.identity.Seal(wire.PurposeRecord, r.Signed(nil))
		must(t, err)
		peer := aliveOf(t, new(metadataOf(t, b)))
		peer.Addr, peer.Port, peer.Meta = r.Addr.Addr().AsSlice(), r.Addr.Port(), append(r.Signed(nil), seal...)
		a.liveness.MergeRecord(peer.Meta)
		if m, _ := a.Member("b"); m.Addr != b.Addr() || deliverAlive(a, peer) == nil {
			t.Errorf("b is at %s; want its original address and the moved record rejected", m.Addr)
		}
	})
}
