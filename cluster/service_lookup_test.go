package cluster

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/memberlist"
	"github.com/parley-mesh/parley/cluster/internal/roster"
	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
)

func TestLookup(t *testing.T) {
	simulated(t, func(t *testing.T) {
		a := start(t, "node1", allowAnyEndpoint)
		b := start(t, "node2")
		nodes := []*Node{a, b}
		join(t, b, a)
		converge(t, a, b)
		if err := b.Advertise("mail", ":1111"); err != nil {
			t.Fatal(err)
		}
		if err := b.Advertise("other", "tls+tcp://10.9.8.7:443"); err != nil {
			t.Fatal(err)
		}
		if err := a.WaitForNode(testContext(t), "node2", "mail", "other"); err != nil {
			t.Fatal(err)
		}
		for service, want := range map[string]string{"mail": "tcp://127.0.0.1:1111", "other": "tls+tcp://10.9.8.7:443"} {
			for _, n := range nodes {
				if e, err := n.Lookup("node2", service); err != nil || e != (Endpoint{URL: want, Instance: b.Instance()}) {
					t.Errorf("Lookup of %s on %s = %v, %v; want %s", service, n.Name(), e, err, want)
				}
			}
		}
		for _, c := range []struct {
			node, service string
			is            error
			text          string
		}{
			{"node3", "mail", ErrUnknownNode, "cluster: lookup node3: unknown node (did you mean node1 or node2?)"},
			{"Node2", "mail", ErrUnknownNode, "cluster: lookup Node2: unknown node (did you mean node2 or node1?)"},
			{"noed2", "mail", ErrUnknownNode, "cluster: lookup noed2: unknown node (did you mean node2 or node1?)"},
			{"elsewhere", "mail", ErrUnknownNode, "cluster: lookup elsewhere: unknown node"},
			{"", "mail", ErrUnknownNode, "cluster: lookup : unknown node"},
			{"node2", "post", ErrNoService, "cluster: lookup node2: no such service: post (it offers mail, other)"},
			{"node1", "post", ErrNoService, "cluster: lookup node1: no such service: post (it offers none)"},
		} {
			_, err := a.Lookup(c.node, c.service)
			var lookup *LookupError
			if !errors.Is(err, c.is) || !errors.As(err, &lookup) || err.Error() != c.text {
				t.Errorf("%s/%s: got %v, want %s", c.node, c.service, err, c.text)
				continue
			}
			if m, known := a.Member(c.node); lookup.Instance != m.Instance {
				t.Errorf("%s/%s: got Instance %x, want %x", c.node, c.service, lookup.Instance, m.Instance)
			} else if since := lookup.Since; !since.IsZero() {
				t.Errorf("%s/%s: got Since %v (node known: %v), want not gone", c.node, c.service, since, known)
			}
		}
		_ = a.Close()
		if _, err := a.Lookup("node2", "mail"); !errors.Is(err, ErrClosed) || !errors.Is(err, net.ErrClosed) {
			t.Errorf("after Close: got %v, want ErrClosed and net.ErrClosed", err)
		}
		if len(a.Members()) != 2 {
			t.Errorf("after Close: got members %v, want 2", a.Members())
		}
	})
}

func TestWaitForNode(t *testing.T) {
	simulated(t, func(t *testing.T) {
		a := start(t, "node1")
		if err := a.WaitForNode(testContext(t), "node1"); err != nil {
			t.Errorf("waiting for oneself: %v", err)
		}
		cause := errors.New("enough")
		ctx, cancel := context.WithTimeoutCause(context.Background(), 20*time.Millisecond, cause)
		defer cancel()
		err := a.WaitForNode(ctx, "node2", "mail")
		if !errors.Is(err, cause) || !errors.Is(err, ErrUnknownNode) || err.Error() != "cluster: wait for node2: enough: unknown node (did you mean node1?)" {
			t.Errorf("after the deadline: got %v, want the context's cause and ErrUnknownNode", err)
		}
		waited := make(chan error, 1)
		go func() { waited <- a.WaitForNode(testContext(t), "node2", "mail") }()
		b := start(t, "node2")
		join(t, b, a)
		select {
		case err := <-waited:
			t.Fatalf("WaitForNode returned %v before the service was advertised", err)
		case <-time.After(20 * time.Millisecond):
		}
		if err := b.Advertise("mail", ":1111"); err != nil {
			t.Fatal(err)
		}
		if err := <-waited; err != nil {
			t.Error(err)
		}
		go func() { waited <- a.WaitForNode(context.Background(), "node3") }()
		_ = a.Close()
		if err := <-waited; !errors.Is(err, ErrClosed) {
			t.Errorf("after Close: got %v, want ErrClosed", err)
		}
	})
}

func TestTagsPropagate(t *testing.T) {
	simulated(t, func(t *testing.T) {
		a := start(t, "node1", func(c *Config) { c.Tags = map[string]string{"zone": "a"} })
		b := start(t, "node2")
		join(t, b, a)
		if m, _ := b.Member("node1"); m.Tags["zone"] != "a" {
			t.Errorf("got initial tags %v, want zone=a", m.Tags)
		}
		events := watch(t, b)
		tags := map[string]string{"zone": "b", "role": "db"}
		if err := a.SetTags(tags); err != nil {
			t.Fatal(err)
		}
		tags["zone"] = "changed after the call"
		testwait.For(t, "the tags arrive", func() bool {
			m, _ := b.Member("node1")
			return m.Tags["zone"] == "b" && m.Tags["role"] == "db" && len(m.Tags) == 2
		})
		testwait.For(t, "the event", func() bool { return events.of("node1") == "updated" })
		if err := a.SetTags(nil); err != nil {
			t.Fatal(err)
		}
		testwait.For(t, "the tags are removed", func() bool { m, _ := b.Member("node1"); return len(m.Tags) == 0 })
	})
}

func TestJoinerSeesSeedServicesImmediately(t *testing.T) {
	simulated(t, func(t *testing.T) {
		a := start(t, "node1")
		for i := range 5 {
			for _, service := range []string{"mail", "post"} {
				if err := a.Advertise(service, fmt.Sprintf(":%d", 1000+i)); err != nil {
					t.Fatal(err)
				}
			}
			b := start(t, fmt.Sprintf("new%d", i))
			join(t, b, a)
			want := fmt.Sprintf("tcp://127.0.0.1:%d", 1000+i)
			for _, service := range []string{"mail", "post"} {
				if e, err := b.Lookup("node1", service); err != nil || e.URL != want {
					t.Errorf("round %d: Lookup of %s = %v, %v; want %s", i, service, e, err, want)
				}
			}
			_ = b.Close()
		}
	})
}

func TestJoinerIsNeverSeenWithoutItsServices(t *testing.T) {
	simulated(t, func(t *testing.T) {
		a := start(t, "node1")
		for i := range 5 {
			name := fmt.Sprintf("new%d", i)
			b := start(t, name)
			if err := b.Advertise("mail", ":1111"); err != nil {
				t.Fatal(err)
			}
			events := a.Events(testContext(t))
			join(t, b, a)
			for e := range events {
				if e.Member.Name != name {
					continue
				}
				if len(e.Member.Services) != 1 {
					t.Fatalf("the first event is %s with services %v, want one service", e.Type, e.Member.Services)
				}
				break
			}
		}
	})
}

func TestMetadataLimit(t *testing.T) {
	simulated(t, func(t *testing.T) {
		n := start(t, "node1", func(c *Config) { c.Tags = map[string]string{"keep": "me"} })
		var limit *codec.LimitError
		tags := map[string]string{"keep": "me"}
		for i := 0; ; i++ {
			tags[fmt.Sprint("more", i)] = strings.Repeat("x", 20)
			if err := n.SetTags(tags); err == nil {
				continue
			} else if !errors.As(err, &limit) || limit.Limit != wirefmt.MaxMetadata || limit.Size <= limit.Limit {
				t.Fatalf("got %v, want a LimitError for MaxMetadata", err)
			}
			delete(tags, fmt.Sprint("more", i))
			break
		}
		if m, _ := n.Member("node1"); len(m.Tags) != len(tags) || len(tags) < 10 {
			t.Errorf("set %d tags and the member has %d, want the same number and at least 10", len(tags), len(m.Tags))
		}
		if err := n.Advertise("a-service-without-any-room", ":1"); !errors.As(err, &limit) {
			t.Errorf("Advertise with full metadata: got %v, want a LimitError", err)
		}
		if m, _ := n.Member("node1"); len(m.Services) != 0 {
			t.Errorf("got services %v, want none", m.Services)
		}
		if s := n.Stats(); s.MetadataBytes > wirefmt.MaxMetadata || s.MetadataBytes < 400 {
			t.Errorf("got %d bytes of metadata, want 400 to %d", s.MetadataBytes, wirefmt.MaxMetadata)
		}
		// The goodbye must still fit.
		b := start(t, "node2")
		join(t, b, n)
		converge(t, b, n)
		if err := n.Leave(testContext(t)); err != nil || status(b, "node1") != Left {
			t.Errorf("Leave with full metadata: got %v and status %s, want nil and left", err, status(b, "node1"))
		}
		for _, err := range []error{
			b.Advertise("no spaces", ":1"), b.Advertise("mail", ":0"), b.Advertise("mail", "host"),
			b.Advertise("mail", "tcp://host:1"), b.SetTags(map[string]string{"": "x"}), b.SetTags(map[string]string{"parley/services": "x"}),
		} {
			if _, ok := errors.AsType[*codec.NameError](err); !ok {
				t.Errorf("got %v, want a NameError", err)
			}
		}
		for _, err := range []error{n.Advertise("mail", ":1"), n.Withdraw("mail"), n.SetTags(nil)} {
			if !errors.Is(err, ErrClosed) {
				t.Errorf("after Leave: got %v, want ErrClosed", err)
			}
		}
	})
}

func BenchmarkLookup(b *testing.B) {
	n := start(b, "node1")
	if err := n.Advertise("mail", ":1111"); err != nil {
		b.Fatal(err)
	}
	b.ReportAllocs()
	b.RunParallel(func(pb *testing.PB) {
		for pb.Next() {
			if _, err := n.Lookup("node1", "mail"); err != nil {
				b.Error(err)
			}
		}
	})
}

// A node may offer services at its own address. Services at other addresses are visible only where Config.Endpoints
// allows them.
func TestEndpointsAtOtherAddressesAreFiltered(t *testing.T) {
	simulated(t, func(t *testing.T) {
		lan := func(c *Config) { c.Endpoints = []netip.Prefix{netip.MustParsePrefix("10.9.0.0/16")} }
		a, b := start(t, "node1", lan), start(t, "node2")
		join(t, b, a)
		services := map[string]string{"own": "tcp://127.0.0.1:1", "any": "tcp://0.0.0.0:2", "near": "tcp://10.9.8.7:3", "far": "tcp://10.10.8.7:4"}
		for range 2 { // first in the metadata, then as fetched services
			for service, endpoint := range services {
				advertise(t, b, service, endpoint)
			}
			advertise(t, b, "last", ":9")
			if err := a.WaitForNode(testContext(t), "node2", "own", "any", "near", "last"); err != nil {
				t.Fatal(err)
			}
			var lookup *LookupError
			testwait.For(t, "the error reports the ignored endpoint", func() bool {
				_, err := a.Lookup("node2", "far")
				return errors.As(err, &lookup) && errors.Is(err, ErrNoService) && lookup.Elsewhere == services["far"]
			})
			m, _ := a.Member("node2")
			if _, listed := m.Services["far"]; listed || m.Services["any"].URL != "tcp://127.0.0.1:2" || friend.Of(a).Recipients("far")["node2"] {
				t.Errorf("got services %v for node2, want any at its own address and no far", m.Services)
			}
			if e, err := b.Lookup("node2", "far"); err != nil || e.URL != services["far"] {
				t.Errorf("Lookup on the owner = %v, %v; want %s", e, err, services["far"])
			}
			if a.Stats().Services.Elsewhere == 0 {
				t.Error("got Services.Elsewhere 0, want more")
			}
			for service := range services {
				if err := b.Withdraw(service); err != nil {
					t.Fatal(err)
				}
			}
			advertiseMany(t, b, 30)
		}
	})
}

// dropOnce makes memberlist drop one update without an error, as it does when a refutation overtakes the update.
type dropOnce struct {
	memberlist.AliveDelegate
	dropped bool
}

func (d *dropOnce) NotifyAlive(peer *memberlist.Node) error {
	if !d.dropped {
		d.dropped = true
		return errors.New("overtaken")
	}
	return d.AliveDelegate.NotifyAlive(peer)
}

func TestDroppedUpdateIsRepeated(t *testing.T) {
	simulated(t, func(t *testing.T) {
		a, b := start(t, "a"), start(t, "b")
		a.timing.config.Alive = &dropOnce{AliveDelegate: a.timing.config.Alive}
		must(t, a.Advertise("mail", ":1"))
		join(t, b, a)
		must(t, b.WaitForNode(testContext(t), "a", "mail"))
	})
}

func TestUnknownNameIsCheap(t *testing.T) {
	n := listing(nil)
	for i := range 1000 {
		n.roster.StoreLocked(testRecord(fmt.Sprint("worker-", i), 1, 1, Alive))
	}
	if allocs := testing.AllocsPerRun(10, func() { _, _ = n.Lookup("billing-1", "mail") }); allocs > 100 {
		t.Errorf("got %v allocations, want at most 100", allocs)
	}
}

func TestLookupErrorOmitsIgnoredServices(t *testing.T) {
	simulated(t, func(t *testing.T) {
		nodes := startCluster(t, "a", "b")
		a, b := nodes[0], nodes[1]
		for i := range 50 {
			advertise(t, a, fmt.Sprint("far", i), "tcp://10.9.8.7:1")
		}
		advertise(t, a, "near", ":1")
		must(t, b.WaitForNode(t.Context(), "a", "near"))
		agreed := func() bool { return b.roster.Record(a.key).Fetched.Revision == a.roster.Self().Revision }
		testwait.For(t, "the services are fetched", agreed)
		if _, err := b.Lookup("a", "other"); err == nil || !strings.HasSuffix(err.Error(), "(it offers near)") {
			t.Errorf("got %v, want an error that lists only near", err)
		}
	})
}

func TestSuggestionsAreRateLimitedOnlyInALargeCluster(t *testing.T) {
	simulated(t, func(t *testing.T) {
		n := start(t, "node1")
		countSuggestions := func() (count int) {
			for range 100 {
				_, err := n.Lookup("node2", "mail")
				e, ok := errors.AsType[*LookupError](err)
				if !ok || e.Err != ErrUnknownNode {
					t.Fatal(err)
				}
				count += len(e.Similar)
			}
			return count
		}
		if got := countSuggestions(); got != 100 {
			t.Errorf("%d of 100 errors in a small cluster have a suggestion", got)
		}
		n.roster.Lock()
		for i := range cheapSuggestions {
			r := *n.roster.SelfLocked()
			r.Name, r.Leaf = fmt.Sprint("device-", i), true
			r.Key = roster.Key(r.Name, r.Instance)
			n.roster.StoreLocked(&r)
		}
		n.roster.Unlock()
		if got := countSuggestions(); got != suggestionRate.Burst {
			t.Errorf("%d errors in a large cluster have a suggestion, want %d", got, suggestionRate.Burst)
		}
	})
}
