//go:build integration

package leaves

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/internal/auth/pki"
	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/testutil/simnet"
	"github.com/parley-mesh/parley/outbox"
	"github.com/parley-mesh/parley/pubsub"
	"github.com/parley-mesh/parley/sp"
	"github.com/parley-mesh/parley/unicast"
)

// exchangeEverything sends each kind of traffic from one node to another.
func exchangeEverything(w *world, from, to *node) {
	t, ctx, name := w.t, w.t.Context(), from.Name()+"-"+to.Name()
	body := []byte(name)
	if reply, err := from.Mail.Request(ctx, to.Name(), "request", body); err != nil || string(reply) != to.Name() {
		t.Fatalf("%s: request: got %q, %v; want the receiver's name", name, reply, err)
	}
	must(t, from.Mail.Push(ctx, to.Name(), "push", body))
	must(t, from.Broadcast.BestEffort("gossip", body))
	receipt, err := from.Broadcast.Reliable(ctx, "reliable", body)
	if err != nil {
		t.Fatalf("%s: %+v, %v", name, receipt, err)
	}
	_, err = from.Outbox.Put(ctx, to.Name(), "stored", body, outbox.Options{})
	must(t, err)

	for i := range 8 { // more groups than fit in the gossip metadata
		must(t, to.Enter(fmt.Sprint(name, i)))
	}
	must(t, from.Cluster.WaitForNode(ctx, "@"+name+"7"))
	must(t, from.Mail.Send(ctx, "@"+name+"7", "job", body))

	_, err = to.Topics.Subscribe(name, pubsub.Handler(func(ctx context.Context, m pubsub.Message) error {
		_, err := to.handle(ctx, unicast.Message{Topic: "published", Body: m.Body})
		return err
	}))
	must(t, err)
	time.Sleep(2 * time.Second)
	_, err = from.Topics.Publish(ctx, name, body)
	must(t, err)

	replier, err := sp.NewReplier(func(context.Context, sp.Inbound) []byte { return body }, to.sp())
	must(t, err)
	defer replier.Close()
	_, err = replier.Offer(to.Cluster, name)
	must(t, err)
	requester, err := sp.NewRequester(from.sp())
	must(t, err)
	defer requester.Close()
	must(t, requester.Follow(from.Cluster, name))
	limited, cancel := context.WithTimeout(ctx, 10*time.Second)
	defer cancel()
	if reply, err := requester.Request(limited, nil); err != nil || !bytes.Equal(reply, body) {
		t.Fatalf("%s: SP request: got %q, %v; want the body", name, reply, err)
	}

	for _, topic := range []string{"request", "push", "gossip", "reliable", "stored", "job", "published"} {
		w.within(3*time.Second, name+": "+topic, func() bool { return to.has(topic + " " + name) })
	}
}

func TestLeafSendsAndReceivesEverything(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		stored := func(cfg *parley.Config) { cfg.DataDir = t.TempDir() }
		home := w.member("home", stored)
		member, a, b := w.member("server", stored, noHome), w.leaf("a", stored), w.leaf("b", stored)
		w.settle()
		for _, pair := range [][2]*node{{a, member}, {member, a}, {a, b}, {b, a}, {home, a}, {a, home}} {
			exchangeEverything(w, pair[0], pair[1])
		}
		_, report, err := friend.Of(a).Keys().Rotate(t.Context())
		if err != nil {
			t.Fatalf("%+v, %v", report, err)
		}
		c := w.leaf("c", func(cfg *parley.Config) {
			must(t, cfg.Cluster.Security.Keys.Replace(a.Cluster.Keys().Since(), a.Cluster.Keys().Secrets()...))
		})
		must(t, c.Mail.Send(t.Context(), "b", "", nil))
	})
}

func TestOnlyTheGossipPortIsOpen(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		stored := func(cfg *parley.Config) { cfg.DataDir = t.TempDir() }
		a, b := w.prepare("a", false, stored), w.prepare("b", false, stored)
		for _, n := range w.nodes {
			w.net.Firewall(n.process.Addr(), func(port uint16, _ bool) bool { return port == cluster.DefaultPort })
			must(t, n.Join(t.Context()))
		}
		exchangeEverything(w, a, b)
		exchangeEverything(w, b, a)
		if a.Cluster.IsLeaf("b") || a.Mail.Stats().Relay != (unicast.Stats{}).Relay {
			t.Errorf("b is a leaf, or relays were used: %+v", a.Mail.Stats().Relay)
		}
	})
}

func TestPathIsDirectUnlessBothAreLeaves(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		s := w.site()
		spliced := func() int {
			return s.home.Cluster.Stats().Leaves.Spliced + w.named("hub1").Cluster.Stats().Leaves.Spliced
		}
		trips := func(from, to *node, trip time.Duration) float64 {
			return float64(timed(func() { must(t, from.Mail.Send(t.Context(), to.Name(), "", nil)) })) / float64(trip)
		}
		toMember, toLeaf := trips(s.a, s.member, leafTrip), trips(s.member, s.a, leafTrip)
		if spliced() != 0 {
			t.Errorf("%d connections pass through homes, want 0", spliced())
		}
		const punching = 400 * time.Millisecond // hole punching fails at these firewalls
		between := trips(s.a, s.b, 2*leafTrip) - float64(punching)/float64(2*leafTrip)
		if spliced() != 1 {
			t.Errorf("%d connections pass through homes, want 1", spliced())
		}
		t.Logf("round trips of the first request: to a member %.1f, to a leaf %.1f, between leaves %.1f", toMember, toLeaf, between)
		if max(toLeaf, between) > toMember+1.2 {
			t.Errorf("a first request to a leaf takes over one round trip more than to a member")
		}
	})
}

func TestBecomingALeafIsLoggedOnce(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		s := w.site()
		time.Sleep(3 * time.Minute)
		log := s.a.log.String()
		if strings.Count(log, "this node is a leaf: hub0 cannot dial it at "+s.a.Addr()) != 1 || strings.Contains(log, "level=WARN") {
			t.Error("want one log line about becoming a leaf, and no warning")
		}
		for _, n := range w.nodes {
			if m, _ := n.Cluster.Member("a"); !m.Leaf || !slices.Equal(m.Homes, []string{"hub0", "hub1"}) {
				t.Errorf("%s lists %+v, want a leaf with homes hub0 and hub1", n.Name(), m)
			}
		}
	})
}

func TestLeafBecomesAMemberOnceReachable(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		s := w.site()
		late := w.leaf("late")
		late.open()
		w.within(5*time.Second, "it is a member", func() bool {
			return !slices.ContainsFunc(w.nodes, func(n *node) bool { return n.Cluster.IsLeaf("late") })
		})
		time.Sleep(time.Minute)
		w.settle()
		wantNoFailureOf(t, "late", s.home, s.member, s.a)
		wantNoFailureOf(t, "a", late)
		must(t, late.Mail.Send(t.Context(), "a", "", nil))
		must(t, s.a.Mail.Send(t.Context(), "late", "", nil))
		if stats := late.Cluster.Stats(); stats.Leaves.Homes != 0 || late.Cluster.RoundTrips()["server"].Samples == 0 {
			t.Errorf("the former leaf still has homes, or does not probe: %+v", stats)
		}
	})
}

func TestNodeThatCannotBeALeafIsToldWhy(t *testing.T) {
	open := func(cfg *parley.Config) { cfg.Cluster.Security = nil }
	for name, c := range map[string]struct {
		seed, joiner func(*parley.Config)
		want         error
		text         string
	}{
		"no identity": {open, open, cluster.ErrLeafNeedsIdentity, "give the node an identity"},
		"forbidden": {func(*parley.Config) {}, func(cfg *parley.Config) { cfg.Cluster.Leaf = cluster.LeafNever },
			cluster.ErrLeafForbidden, "open that TCP port"},
		"no home": {noHome, func(*parley.Config) {}, cluster.ErrUnreachableFrom, "hub: the node is configured not to accept leaves"},
	} {
		t.Run(name, func(t *testing.T) {
			simulate(t, func(t *testing.T, w *world) {
				hub := w.member("hub", c.seed)
				err := w.prepare("edge", true, c.joiner).Join(t.Context())
				if !errors.Is(err, c.want) || !errors.As(err, new(*cluster.DialBackError)) || !strings.Contains(err.Error(), c.text) {
					t.Errorf("got %v, want a DialBackError with %v and %q", err, c.want, c.text)
				}
				t.Log(err)
				time.Sleep(time.Minute)
				if _, listed := hub.Cluster.Member("edge"); listed {
					t.Error("the unreachable node has joined")
				}
			})
		})
	}
}

func TestForcedLeafStaysOne(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		hub := w.member("hub")
		w.member("edge", func(cfg *parley.Config) { cfg.Cluster.Leaf = cluster.LeafAlways })
		time.Sleep(3 * time.Minute)
		must(t, hub.Mail.Send(t.Context(), "edge", "", nil))
		if !hub.Cluster.IsLeaf("edge") {
			t.Error("the forced leaf became a member")
		}
	})
}

func TestSeedRedirectsLeavesToOtherHomes(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		seed := w.member("seed", noHome)
		w.member("small", func(cfg *parley.Config) { cfg.Cluster.MaxLeaves = 1 })
		w.member("large")
		w.settle()
		a, b := w.leaf("a"), w.leaf("b")
		w.settle()
		if homes := slices.Concat(a.Cluster.Reach().Homes, b.Cluster.Reach().Homes); len(homes) != 3 || slices.Contains(homes, "seed") {
			t.Errorf("got homes %v, want three, none of them the seed", homes)
		}
		must(t, seed.Mail.Send(t.Context(), "b", "", nil))
	})
}

func TestLeafLeavesAndRestarts(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		s := w.site()
		must(t, s.a.Shutdown(t.Context()))
		s.a.process.Kill()
		w.within(time.Second, "left", func() bool { return list(w.running(), []*node{s.a}, cluster.Left) })
		again := w.leaf("a")
		must(t, s.b.Mail.Send(t.Context(), "a", "", nil))
		w.cut(again)
		again.process.Kill()
		w.leaf("a")
		must(t, s.b.Mail.Send(t.Context(), "a", "", nil, unicast.Idempotent))
		must(t, s.home.Shutdown(t.Context()))
		s.home.process.Kill()
		w.settle()
		if !list(w.running(), []*node{s.home}, cluster.Left) {
			t.Error("the home has not left")
		}
	})
}

// A slow link raises the measured round-trip time, which must not make Leave use up its whole deadline.
func TestCutOffLeafLeavesInTimeAfterASlowPeriod(t *testing.T) {
	for _, timeout := range []time.Duration{1500 * time.Millisecond, 3 * time.Second} {
		simulate(t, func(t *testing.T, w *world) {
			leaf := w.site().a
			ip := leaf.process.Addr()
			w.net.Add(simnet.Fault{Hits: func(from, _ netip.Addr) bool { return from == ip }, Latency: 1800 * time.Millisecond})
			time.Sleep(time.Minute)
			w.cut(leaf)
			ctx, cancel := context.WithTimeout(t.Context(), timeout)
			defer cancel()
			if err := leaf.Cluster.Leave(ctx); err != nil || ctx.Err() != nil {
				t.Errorf("Leave with a timeout of %v returned %v, want nil before the deadline", timeout, err)
			}
		})
	}
}

func TestLeafHandsOverItsLastWriteAfterASlowPeriod(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		s := w.site()
		atHome, err := cluster.ShareMap[int](s.home.Cluster, "flags")
		must(t, err)
		atLeaf, err := cluster.ShareMap[int](s.a.Cluster, "flags")
		must(t, err)
		ip := s.a.process.Addr()
		isFromLeaf := func(from, _ netip.Addr) bool { return from == ip }
		w.net.Add(simnet.Fault{Hits: isFromLeaf, Latency: 120 * time.Millisecond})
		speedUp := w.net.Add(simnet.Fault{Hits: isFromLeaf, Latency: 1700 * time.Millisecond})
		time.Sleep(time.Minute)
		speedUp()
		time.Sleep(2 * time.Second)

		must(t, atLeaf.Set("key", 1))
		ctx, cancel := context.WithTimeout(t.Context(), 3*time.Second)
		defer cancel()
		must(t, s.a.Cluster.Leave(ctx))
		if _, ok := atHome.Get("key"); !ok {
			t.Error("the home lacks the leaf's last write")
		}
	})
}

func TestNewLeafReplacesOneThatIsShuttingDown(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		s := w.site()
		friend.Of(s.a.Cluster).ReleaseName()
		newer := w.leaf("a")
		must(t, s.a.Cluster.Leave(t.Context()))
		s.a.process.Kill()
		w.settle()
		must(t, s.b.Mail.Send(t.Context(), "a", "to", []byte("newer")))
		if !newer.has("to newer") {
			t.Error("the newer instance did not get the message")
		}
	})
}

func TestNewNodesReachLeavesImmediately(t *testing.T) {
	observer := func(cfg *parley.Config) { cfg.Cluster.Observer, cfg.Handler = true, nil }
	forced := func(cfg *parley.Config) { cfg.Cluster.Leaf = cluster.LeafAlways }
	simulate(t, func(t *testing.T, w *world) {
		s := w.site()
		for i := range 8 {
			must(t, s.a.Enter(fmt.Sprint("workers", i)))
		}
		for name, start := range map[string]func(string) *node{
			"member":        func(name string) *node { return w.member(name) },
			"leaf":          func(name string) *node { return w.leaf(name) },
			"observer":      func(name string) *node { return w.member(name, observer) },
			"leaf-observer": func(name string) *node { return w.start(name, true, observer, forced) },
		} {
			time.Sleep(5 * time.Second)
			n := start(name)
			for _, to := range []string{"@workers7", "b"} {
				var err error
				if took := timed(func() { err = n.Mail.Send(t.Context(), to, "", nil) }); err != nil || took > 1500*time.Millisecond {
					t.Errorf("%s to %s: got %v after %v, want success within 1.5s", name, to, err, took)
				}
			}
		}
	})
}

func TestHomeLimitsTheRateOfALeaf(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		const rate, size = 100_000, 1_000_000
		home := w.member("home", func(cfg *parley.Config) { cfg.Cluster.LeafRate = rate })
		a, _ := w.leaf("a"), w.leaf("b")
		w.settle()
		send := func(from *node) time.Duration {
			return timed(func() { must(t, from.Mail.Send(t.Context(), "b", "large", make([]byte, size))) })
		}
		if took := send(a); took < size/rate*time.Second*9/10 || took > size/rate*time.Second*12/10 {
			t.Errorf("a transfer through the home took %v, want about 10s", took)
		}
		if took := send(home); took > time.Second {
			t.Errorf("a transfer from the home took %v, want at most 1s", took)
		}
	})
}

func TestSeedsThatRefuseDoNotDisturbOneThatAccepts(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		lone := func(cfg *parley.Config) { cfg.Seeds = nil }
		refusing, home := w.member("refusing", noHome), w.member("home", lone)
		leaf := w.leaf("a", func(cfg *parley.Config) { cfg.Seeds = []string{refusing.Addr(), home.Addr()} })
		must(t, home.Mail.Send(t.Context(), "a", "", nil))
		if reach := leaf.Cluster.Reach(); reach.Reason == "" || !slices.Equal(reach.Homes, []string{"home"}) {
			t.Errorf("got %+v, want a reason and the single home", reach)
		}
	})
}

func TestLeafRenewsItsCertificate(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		s := w.site()
		id := s.a.Cluster.Identity()
		old := id.Certificate().SerialNumber.Text(16)
		_, err := w.authority.Issue(id.Dir(), "a", pki.Leaf{})
		must(t, err)
		time.Sleep(15 * time.Second)
		line, err := pki.RevokedLine("serial:" + old)
		must(t, err)
		late := w.prepare("late", false)
		must(t, os.WriteFile(filepath.Join(late.Cluster.Identity().Dir(), pki.FileRevoked), []byte(line+"\n"), 0o600))
		must(t, late.Cluster.ReloadIdentity())
		must(t, late.Join(t.Context()))
		must(t, late.Mail.Send(t.Context(), "a", "", nil))
		wantNoFailureOf(t, "a", s.member, s.b)
	})
}

// Cloud servers advertise private addresses that the leaves cannot dial. One server is also a seed at a public
// address.
func TestLeafUsesTheAddressOfItsSeed(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		public := netip.MustParseAddrPort("10.9.0.1:7946")
		gateway, inner := w.member("gateway"), w.member("inner")
		w.net.Add(simnet.Fault{Hits: func(_, to netip.Addr) bool { return to.As4()[1] == 9 }, Cut: true})
		outside := func(cfg *parley.Config) { cfg.Seeds = []string{public.String()} }
		w.redirect = func(address string) string {
			if address == public.String() {
				return gateway.Addr()
			}
			return "10.9.9.9:7946"
		}
		a, b := w.leaf("a", outside), w.leaf("b", outside)
		w.settle()
		for _, pair := range [][2]*node{{a, gateway}, {gateway, a}, {a, b}, {a, inner}, {inner, a}} {
			must(t, pair[0].Mail.Send(t.Context(), pair[1].Name(), "", nil))
		}
		heal := w.cut(a)
		time.Sleep(time.Minute)
		heal()
		w.within(5*time.Second, "back", func() bool { return list(w.nodes, w.nodes, cluster.Alive) })
	})
}

func TestLeafAsSeedRedirectsToMembers(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		s := w.site()
		edge := w.member("edge", func(cfg *parley.Config) { cfg.Cluster.Leaf = cluster.LeafAlways })
		atEdge := func(cfg *parley.Config) { cfg.Seeds = []string{edge.Addr()} }
		observer := func(cfg *parley.Config) { cfg.Cluster.Observer, cfg.Handler = true, nil }
		for _, n := range []*node{w.member("member", atEdge), w.leaf("leaf", atEdge), w.member("observer", atEdge, observer)} {
			must(t, n.Mail.Send(t.Context(), s.a.Name(), "", nil))
		}
		if strings.Contains(edge.log.String(), "level=WARN") {
			t.Error("the leaf logged a warning")
		}
	})
}

func TestLogsSayWhichMemberIsALeaf(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		hub, a := w.member("hub"), w.leaf("a")
		w.until("the hub logs it", func() bool { return strings.Contains(hub.log.String(), "peer=a addr="+a.Addr()+" leaf=true") })
	})
}
