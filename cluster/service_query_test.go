package cluster

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/memberlist"
	"github.com/parley-mesh/parley/cluster/internal/roster"
	"github.com/parley-mesh/parley/cluster/internal/seeds"
	"github.com/parley-mesh/parley/cluster/internal/servicesync"
	"github.com/parley-mesh/parley/cluster/internal/wire"
	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
)

// offers returns n's view of the named node's services, as a map from service to URL.
func offers(n *Node, name string) map[string]string {
	m, _ := n.Member(name)
	out := make(map[string]string, len(m.Services))
	for service, e := range m.Services {
		if e.Instance != m.Instance {
			out[service] = "of another instance"
			continue
		}
		out[service] = e.URL
	}
	return out
}

// agree waits until every node has the same view of owner's services as owner.
func agree(t testing.TB, owner *Node, nodes ...*Node) {
	t.Helper()
	for _, n := range nodes {
		testwait.For(t, fmt.Sprintf("%s knows all that %s offers", n.Name(), owner.Name()), func() bool {
			return maps.Equal(offers(n, owner.Name()), offers(owner, owner.Name()))
		})
	}
}

func advertise(t testing.TB, n *Node, service, endpoint string) {
	t.Helper()
	if err := n.Advertise(service, endpoint); err != nil {
		t.Fatal(err)
	}
}

// advertiseMany advertises count services, usually more than fit in the metadata.
func advertiseMany(t testing.TB, n *Node, count int) {
	t.Helper()
	for i := range count {
		advertise(t, n, fmt.Sprintf("name-%04d/pub", i), fmt.Sprintf(":%d", 20000+i))
	}
}

func TestManyServices(t *testing.T) {
	t.Parallel()
	for name, with := range map[string]option{
		"plain": withConfig(func(*Config) {}),
		"key":   withKey("0123456789abcdef"),
	} {
		t.Run(name, func(t *testing.T) {
			simulated(t, func(t *testing.T) {
				a, b := start(t, "node1", with), start(t, "node2", with, allowAnyEndpoint)
				advertise(t, a, "unicast-rep", ":4000")
				advertiseMany(t, a, 1000)
				advertise(t, a, "unicast-pull", ":4001") // advertised last, but still placed in the metadata
				if _, ok := metadataOf(t, a).Services["unicast-pull"]; !ok || len(metadataOf(t, a).Services) > 12 || a.Stats().MetadataBytes > 200 {
					t.Errorf("got %d bytes of metadata with services %v, want at most 200 bytes and 12 services, including unicast-pull", a.Stats().MetadataBytes, metadataOf(t, a).Services)
				}
				events := watch(t, b)
				join(t, b, a)
				if _, err := b.Lookup("node1", "unicast-pull"); err != nil {
					t.Errorf("after the join: %v", err)
				}
				if err := b.WaitForNode(testContext(t), "node1", "name-0999/pub", "name-0000/pub"); err != nil {
					t.Fatal(err)
				}
				if e, err := b.Lookup("node1", "name-0500/pub"); err != nil || e != (Endpoint{URL: "tcp://127.0.0.1:20500", Instance: a.Instance()}) {
					t.Errorf("Lookup = %v, %v; want tcp://127.0.0.1:20500", e, err)
				}
				agree(t, a, b)
				if len(offers(b, "node1")) != 1002 {
					t.Errorf("got %d services, want 1002", len(offers(b, "node1")))
				}
				if m, _ := b.Member("node1"); len(m.Tags) != 0 {
					t.Errorf("got tags %v, want none", m.Tags)
				}
				if !friend.Of(b).Recipients("name-0999/pub")["node1"] || friend.Of(b).Recipients("other/pub")["node1"] {
					t.Error("node1 must be a recipient of name-0999/pub and not of other/pub")
				}
				testwait.For(t, "the event", func() bool { return strings.HasPrefix(events.of("node1"), "joined updated") })
				var lookup *LookupError
				if _, err := b.Lookup("node1", "other"); !errors.As(err, &lookup) || len(lookup.Offers) != maxOffers || lookup.More != 1002-maxOffers ||
					!strings.HasSuffix(err.Error(), "name-0000/pub, name-0001/pub, name-0002/pub, name-0003/pub, name-0004/pub, name-0005/pub, name-0006/pub, "+
						"name-0007/pub, name-0008/pub, name-0009/pub, name-0010/pub, name-0011/pub, name-0012/pub, name-0013/pub, name-0014/pub, name-0015/pub and 986 more)") {
					t.Errorf("got %v, want a LookupError that lists the first %d offers", err, maxOffers)
				}
				// Change one service, and then withdraw all but two, which fit in the metadata.
				advertise(t, a, "name-0700/pub", "tls+tcp://10.9.8.7:443")
				testwait.For(t, "a change", func() bool { e, _ := b.Lookup("node1", "name-0700/pub"); return e.URL == "tls+tcp://10.9.8.7:443" })
				for i := range 1000 {
					if err := a.Withdraw(fmt.Sprintf("name-%04d/pub", i)); err != nil {
						t.Fatal(err)
					}
				}
				agree(t, a, b)
				if got := offers(b, "node1"); len(got) != 2 || metadataOf(t, a).Revision != 0 {
					t.Errorf("got services %v and revision %d, want 2 services and revision 0", got, metadataOf(t, a).Revision)
				}
				// Overflow the metadata again. The revisions must continue.
				advertiseMany(t, a, 40)
				agree(t, a, b)
				s, own := b.Stats().Services, a.Stats().Services
				if s.Known == 0 || s.Bytes == 0 || s.Learned == 0 || s.Rejected != 0 || own.Own != 42 || own.Served < s.Learned || own.ServedBytes < s.LearnedBytes {
					t.Errorf("got inconsistent stats: reader %+v, owner %+v", s, own)
				}
			})
		})
	}
}

func TestEachOfManyWatchersFindsItsService(t *testing.T) {
	simulated(t, func(t *testing.T) {
		nodes := startCluster(t, "node1", "node2")
		const names = 200
		var wg sync.WaitGroup
		ctx, cancel := context.WithCancel(testContext(t))
		defer wg.Wait()
		defer cancel()
		found := make(chan error, names)
		for i := range names {
			wg.Go(func() {
				for set := range nodes[1].Providers(ctx, fmt.Sprintf("name-%04d/pub", i)) {
					if e := set["node1"]; e.URL == fmt.Sprintf("tcp://127.0.0.1:%d", 20000+i) {
						found <- nil
						return
					}
				}
				found <- fmt.Errorf("name %d was not found", i)
			})
		}
		advertiseMany(t, nodes[0], names)
		for range names {
			if err := <-found; err != nil {
				t.Error(err)
			}
		}
	})
}

func TestServiceChangeWakesOnlyItsWatchers(t *testing.T) {
	simulated(t, func(t *testing.T) {
		nodes := startCluster(t, "node1", "node2")
		a, b := nodes[0], nodes[1]
		advertiseMany(t, a, 1000)
		agree(t, a, b)
		watched := make(map[string]<-chan struct{})
		for i := range 1000 {
			name := fmt.Sprintf("name-%04d/pub", i)
			w, stop := b.catalog.Watch(name)
			defer stop()
			watched[name] = w.Next()
		}
		if err := a.SetTags(map[string]string{"no": "news"}); err != nil {
			t.Fatal(err)
		}
		for i := range 20 {
			advertise(t, a, "name-0123/pub", fmt.Sprintf(":%d", 30000+i))
			advertise(t, a, "name-0000/pub", fmt.Sprintf(":%d", 30000+i)) // in the metadata
		}
		agree(t, a, b)
		for name, news := range watched {
			woken := false
			select {
			case <-news:
				woken = true
			default:
			}
			if want := name == "name-0123/pub" || name == "name-0000/pub"; woken != want {
				t.Errorf("%s: got woken %v, want %v", name, woken, want)
			}
		}
		must(t, a.Close()) // wakes every watcher
		for name, changed := range watched {
			testwait.Receive(t, name, changed)
		}
	})
}

func TestServicesConvergeAfterRapidChanges(t *testing.T) {
	simulated(t, func(t *testing.T) {
		nodes := startCluster(t, "node1", "node2", "node3", "node4", "node5")
		var wg sync.WaitGroup
		for i, n := range nodes {
			wg.Go(func() {
				r := rand.New(rand.NewPCG(uint64(i), 1))
				for range 60 {
					for range r.IntN(30) {
						name := fmt.Sprintf("name-%02d/rep", r.IntN(80))
						var err error
						if r.IntN(4) == 0 {
							err = n.Withdraw(name)
						} else {
							err = n.Advertise(name, fmt.Sprintf(":%d", 1+r.IntN(60000)))
						}
						if err != nil {
							t.Error(err)
						}
					}
					time.Sleep(time.Duration(r.IntN(20)) * time.Millisecond) // only spreads the changes over time
				}
				if err := n.Advertise("last/rep", fmt.Sprintf(":%d", 1000+i)); err != nil {
					t.Error(err)
				}
			})
		}
		wg.Wait()
		for _, owner := range nodes {
			agree(t, owner, nodes...)
			if len(offers(owner, owner.Name())) < 20 {
				t.Errorf("%s offers %v, want at least 20 services", owner.Name(), offers(owner, owner.Name()))
			}
		}
		for set := range nodes[0].Providers(testContext(t), "last/rep") {
			if len(set) != len(nodes) || set["node5"].URL != "tcp://127.0.0.1:1004" {
				t.Errorf("got providers %v, want all nodes with their last endpoints", set)
			}
			break
		}
		for _, n := range nodes {
			if s := n.Stats(); s.Services.Rejected != 0 || s.Malformed != 0 || s.Services.FromStrangers != 0 {
				t.Errorf("%s: got %+v, want no rejected, malformed or unknown-peer messages", n.Name(), s)
			}
		}
	})
}

// An instance's services disappear with it, whatever its successor's revision is.
func TestRestartReplacesFetchedServices(t *testing.T) {
	simulated(t, func(t *testing.T) {
		nodes := startCluster(t, "node1", "node2", "node3")
		advertiseMany(t, nodes[0], 300)
		agree(t, nodes[0], nodes[1:]...)
		var killed []string
		for i := range 3 {
			_ = nodes[0].Close()
			killed = append(killed, nodes[0].key)
			nodes[0] = start(t, "node1")
			for k := range 100 { // a lower revision than the first instance, and partly different names
				advertise(t, nodes[0], fmt.Sprintf("name-%04d/pub", 200*i+k), fmt.Sprintf(":%d", 30000+100*i+k))
			}
			join(t, nodes[0], nodes[2])
			agree(t, nodes[0], nodes[1:]...)
			if len(offers(nodes[1], "node1")) != 100 {
				t.Errorf("got %d services, want 100", len(offers(nodes[1], "node1")))
			}
		}
		for _, key := range killed { // otherwise one of them would become the current instance again
			testwait.For(t, "the killed instance is removed", func() bool { return nodes[1].instanceStatus(key) == "" })
		}
		if err := nodes[0].Leave(testContext(t)); err != nil {
			t.Fatal(err)
		}
		waitStatus(t, nodes[1], "node1", Left)
		if got := offers(nodes[1], "node1"); len(got) != 100 || got["name-0450/pub"] != "tcp://127.0.0.1:30250" {
			t.Errorf("got %d services for the node that left, want its last 100", len(got))
		}
		for set := range nodes[1].Providers(testContext(t), "name-0450/pub") {
			if len(set) != 0 {
				t.Errorf("got providers %v after Leave, want none", set)
			}
			break
		}
		expectNoQueries(t, nodes[1])
	})
}

func expectNoQueries(t *testing.T, n *Node) {
	t.Helper()
	synctest.Wait()
	before := n.Stats().Services.Asked
	if time.Sleep(time.Minute); n.Stats().Services.Asked != before {
		t.Error("the node still sends service queries")
	}
}

// Both sides change their services during the partition: one by a few changes, the other by more than the change log
// holds.
func TestServicesAfterPartition(t *testing.T) {
	simulated(t, func(t *testing.T) {
		w := newPartition()
		a, b, c := w.start(t, "node1", 0), w.start(t, "node2", 1), w.start(t, "node3", 1)
		join(t, b, a)
		join(t, c, a)
		converge(t, a, b, c)
		advertiseMany(t, a, 100)
		advertiseMany(t, b, 100)
		agree(t, a, b, c)
		agree(t, b, a, c)
		w.set(true)
		waitStatus(t, a, "node2", Failed)
		waitStatus(t, b, "node1", Failed)
		if len(offers(a, "node2")) != 100 {
			t.Errorf("got %d services for the failed node, want 100", len(offers(a, "node2")))
		}
		for i := range 3 {
			advertise(t, a, "name-0050/pub", fmt.Sprintf(":%d", 1+i))
		}
		for i := range servicesync.MaxChanges + 10 {
			advertise(t, b, fmt.Sprintf("name-%04d/pub", 90+i%20), fmt.Sprintf(":%d", 1+i))
		}
		agree(t, b, c)
		w.set(false)
		converge(t, a, b, c)
		agree(t, a, b, c)
		agree(t, b, a, c)
	})
}

func TestQueriesStopWhenSilentOwnerFails(t *testing.T) {
	simulated(t, func(t *testing.T) {
		n := start(t, "node1")
		h, err := seeds.ParseHostPort(muteListener(t), -1)
		if err != nil {
			t.Fatal(err)
		}
		md := wirefmt.Metadata{Name: "mute", Instance: 7, Epoch: 1, Services: map[string]string{"inline": ":1"}, Revision: 3}
		peer := aliveOf(t, &md)
		peer.Port = uint16(h.Port)
		d := callbacks(n)
		must(t, deliverAlive(n, peer))
		testwait.For(t, "the query is retried", func() bool { s := n.Stats().Services; return s.Asked >= 3 && s.Lost >= 2 })
		if got := offers(n, "mute"); len(got) != 1 {
			t.Errorf("got services %v during the fetch, want only the one in the metadata", got)
		}
		d.NotifyLeave(peer)
		expectNoQueries(t, n)
		if status(n, "mute") != Failed {
			t.Errorf("got status %s, want failed", status(n, "mute"))
		}
	})
}

func TestLostQueriesKeepKnownServicesAndAreRetried(t *testing.T) {
	simulated(t, func(t *testing.T) {
		w := newPartition()
		owner, n := w.start(t, "node1", 0), w.start(t, "node2", 1)
		join(t, n, owner)
		converge(t, n, owner)
		advertiseMany(t, owner, 50)
		agree(t, owner, n)
		gossip := recordOf(owner)
		testwait.For(t, "the owner's record has arrived", func() bool { // arriving later, it would undo the record delivered below
			n.roster.RLock()
			defer n.roster.RUnlock()
			return bytes.Equal(n.table.Get(owner.key).Raw, gossip)
		})
		before := offers(n, "node1")
		w.set(true)
		advertise(t, owner, "name-0040/pub", ":1")
		md := metadataOf(t, owner)
		peer := aliveOf(t, &md) // as if gossip arrived by another route
		peer.Port = owner.transport.Advertise.Port()
		must(t, deliverAlive(n, peer))
		lost := n.Stats().Services.Lost
		testwait.For(t, "a query gets lost", func() bool { return n.Stats().Services.Lost > lost })
		if !maps.Equal(offers(n, "node1"), before) {
			t.Error("the known services changed while queries were lost")
		}
		w.set(false)
		agree(t, owner, n)
	})
}

// tapQueries makes n, which has no certificate, send its service queries to a channel.
func tapQueries(n *Node) <-chan wirefmt.ServiceQuery {
	tap := queryTap{n.dialer, make(chan wirefmt.ServiceQuery)}
	n.roster.Lock()
	defer n.roster.Unlock()
	n.catalog.Sender = tap
	return tap.queries
}

type queryTap struct {
	*dialer
	queries chan wirefmt.ServiceQuery
}

func (tap queryTap) SendPacket(to *roster.Record, msg []byte) error {
	return tap.SendStream(tap.ctx, to, msg)
}

func (tap queryTap) SendStream(ctx context.Context, _ *roster.Record, msg []byte) error {
	q, err := wirefmt.ParseServiceQuery(msg[wire.MsgHeader:])
	if err == nil {
		select {
		case tap.queries <- q:
		case <-ctx.Done():
		}
	}
	return err
}

// peerOf adds a member with the given metadata to n. The returned function waits for a service query, replies with a
// valid answer modified by change, and returns the query.
func peerOf(t testing.TB, n *Node, md *wirefmt.Metadata) (answer func(change func(*wirefmt.ServiceAnswer)) wirefmt.ServiceQuery) {
	queries := tapQueries(n)
	must(t, deliverAlive(n, aliveOf(t, md)))
	return func(change func(*wirefmt.ServiceAnswer)) wirefmt.ServiceQuery {
		t.Helper()
		q := testwait.Receive(t, "a query", queries)
		a := wirefmt.ServiceAnswer{Token: q.Token, Owner: md.Instance, Revision: md.Revision, Total: 1, Services: []wirefmt.Service{{Name: "a", Endpoint: ":1"}}}
		change(&a)
		msg, err := a.Append(wire.UserMsg(wire.MsgAnswer))
		must(t, err)
		n.handleMsg(msg)
		synctest.Wait()
		return q
	}
}

func TestInvalidServiceAnswersAreRejected(t *testing.T) {
	simulated(t, func(t *testing.T) {
		n := start(t, "node1")
		md := &wirefmt.Metadata{Name: "node2", Instance: 7, Epoch: 1, Revision: 5}
		answer := peerOf(t, n, md)
		for what, change := range map[string]func(*wirefmt.ServiceAnswer){
			"another instance": func(a *wirefmt.ServiceAnswer) { a.Owner = 8 },
			"an old revision":  func(a *wirefmt.ServiceAnswer) { a.Revision = 4 },
			"another base":     func(a *wirefmt.ServiceAnswer) { a.Base, a.Revision = 3, 6 },
		} {
			rejected := n.Stats().Services.Rejected
			answer(change)
			if n.Stats().Services.Rejected != rejected+1 || len(offers(n, "node2")) != 0 {
				t.Errorf("an answer with %s was accepted: %v", what, offers(n, "node2"))
			}
		}
		unasked := n.Stats().Services.Unasked
		answer(func(a *wirefmt.ServiceAnswer) { a.Token++ })
		if n.Stats().Services.Unasked != unasked+1 {
			t.Error("an answer that nobody requested was not counted")
		}
		answer(func(*wirefmt.ServiceAnswer) {})
		if got := offers(n, "node2"); len(got) != 1 || got["a"] != "tcp://127.0.0.1:1" {
			t.Errorf("after a valid answer: got services %v, want only a", got)
		}
		// If the changes do not add up to Total, the node keeps the known services and requests the whole set.
		md.Revision = 6
		must(t, deliverAlive(n, aliveOf(t, md)))
		answer(func(a *wirefmt.ServiceAnswer) { a.Base, a.Total, a.Services[0].Name = 5, 3, "b" })
		if got := offers(n, "node2"); len(got) != 1 {
			t.Errorf("after a wrong total: got services %v, want the previous one", got)
		}
		if q := answer(func(a *wirefmt.ServiceAnswer) { a.Services[0].Name = "c" }); q.Since != 0 {
			t.Error("the query is not for the whole set")
		}
		if got := offers(n, "node2"); len(got) != 1 || got["c"] == "" {
			t.Errorf("after the whole set: got services %v, want only c", got)
		}
		// Send a malformed answer with the right token.
		md.Revision = 7
		must(t, deliverAlive(n, aliveOf(t, md)))
		rejected := n.Stats().Services.Rejected
		answer(func(a *wirefmt.ServiceAnswer) {
			b, err := a.Append([]byte{wire.MsgVersion, wire.MsgAnswer})
			if err != nil {
				t.Fatal(err)
			}
			n.handleMsg(append(b, "more"...))
			a.Token++ // makes the node ignore the well-formed answer
		})
		if n.Stats().Services.Rejected != rejected+1 {
			t.Error("a malformed answer was not refused")
		}
		malformed := n.Stats().Malformed
		n.handleMsg([]byte{wire.MsgVersion, wire.MsgAnswer, 2})
		n.handleMsg([]byte{wire.MsgVersion, wire.MsgQuery, 2})
		if n.Stats().Malformed != malformed+2 {
			t.Error("messages of an unknown version were not counted as malformed")
		}
		// Revision 0 drops all fetched services.
		md.Revision = 0
		must(t, deliverAlive(n, aliveOf(t, md)))
		if got := offers(n, "node2"); len(got) != 0 {
			t.Errorf("with revision 0: got services %v, want none", got)
		}
	})
}

// At the memory limit, the services of departed members are evicted first. After that, answers are rejected.
func TestFetchedServicesAreBounded(t *testing.T) {
	simulated(t, func(t *testing.T) {
		n := start(t, "node1")
		heavy := func(name string, instance uint64, status Status) *roster.Record {
			r := testRecord(name, instance, 1, status)
			r.Fetched = roster.Services{Bytes: roster.MaxWeight/2 - 1000}
			return r
		}
		gone := heavy("gone", 100, Failed)
		n.roster.Lock()
		n.roster.StoreLocked(heavy("live", 101, Alive))
		n.roster.StoreLocked(gone)
		n.roster.Unlock()
		services := manyNames(100)
		fill := func(a *wirefmt.ServiceAnswer) { a.Services, a.Total = services, len(services) }
		answer := peerOf(t, n, &wirefmt.Metadata{Name: "node2", Instance: 7, Epoch: 1, Revision: 5})
		answer(fill)
		if len(offers(n, "node2")) != 100 || n.instance == 0 || n.table.Get(gone.Key).Fetched.Bytes != 0 {
			t.Errorf("got %d services, want 100 and the departed member's services evicted", len(offers(n, "node2")))
		}
		n.roster.Lock()
		n.roster.StoreLocked(heavy("second", 102, Alive))
		n.roster.Unlock()
		answer = peerOf(t, n, &wirefmt.Metadata{Name: "node3", Instance: 8, Epoch: 1, Revision: 5})
		answer(fill)
		if len(offers(n, "node3")) != 0 || n.Stats().Services.Rejected != 1 {
			t.Errorf("got stats %+v, want the answer over the limit rejected", n.Stats().Services)
		}
	})
}

func TestAdvertiseAtLimitFailsAndKeepsServices(t *testing.T) {
	simulated(t, func(t *testing.T) {
		n := start(t, "node1")
		var limit *codec.LimitError
		count := 0
		for {
			err := n.Advertise(fmt.Sprintf("name-%04d/pub", count), ":1")
			if err == nil {
				count++
				continue
			}
			if !errors.As(err, &limit) || limit.Limit != wirefmt.MaxServices || !strings.HasSuffix(err.Error(), "set of services is 4097 services, the limit is 4096 services") {
				t.Fatalf("got %v, want a LimitError for MaxServices", err)
			}
			break
		}
		if s := n.Stats().Services; s.Own != count || count < wirefmt.MaxServices {
			t.Errorf("got %d services, want %d and at least MaxServices", s.Own, count)
		}
		revision := furtherServices(n).Revision
		advertise(t, n, "name-4000/pub", ":2") // replaces an existing service
		for i := 0; ; i++ {
			err := n.Advertise(fmt.Sprintf("name-%04d/pub", 3999-i), "tls+tcp://[2001:db8:aaaa:bbbb:cccc:dddd:eeee:ffff]:12345")
			if err == nil {
				continue
			}
			if !errors.As(err, &limit) || limit.Limit != wirefmt.MaxServiceSet || limit.Size <= limit.Limit {
				t.Fatalf("got %v, want a LimitError for MaxServiceSet", err)
			}
			if e, _ := n.Lookup("node1", fmt.Sprintf("name-%04d/pub", 3999-i)); e.URL != "tcp://127.0.0.1:1" || i < 1000 || furtherServices(n).Revision != revision+uint64(i)+1 {
				t.Errorf("got endpoint %v and revision %d to %d, want the failed call to change neither", e, revision, furtherServices(n).Revision)
			}
			break
		}
		// A peer can fetch the whole set.
		b := start(t, "node2", allowAnyEndpoint)
		join(t, b, n)
		agree(t, n, b)
		if err := n.Withdraw("name-0000/pub"); err != nil {
			t.Fatal(err)
		}
		agree(t, n, b)
	})
}

func TestOnlyTheCurrentInstanceKeepsItsServices(t *testing.T) {
	simulated(t, func(t *testing.T) {
		n := start(t, "node1")
		const instances = 8
		queries := tapQueries(n)
		d, peers := callbacks(n), make([]*memberlist.Node, instances)
		for i := range peers {
			peers[i] = aliveOf(t, &wirefmt.Metadata{Name: "node2", Instance: uint64(i + 1), Epoch: uint64(i + 1), Revision: 1})
			must(t, deliverAlive(n, peers[i]))
		}
		for i := instances - 1; i > 0; i-- {
			if key := roster.Key("node2", testwait.Receive(t, "a query", queries).Owner); key != peers[i].Name {
				t.Fatalf("queried %s, want %s", key, peers[i].Name)
			}
			d.NotifyLeave(peers[i])
		}
		n.roster.Lock()
		defer n.roster.Unlock()
		older := testRecord("node3", 1, 1, Alive)
		older.Fetched = roster.Services{Bytes: roster.MaxWeight}
		n.roster.StoreLocked(older)
		n.roster.StoreLocked(testRecord("node3", 2, 2, Alive))
		if err := n.roster.StoreServicesLocked(n.table.Current("node3"), roster.Services{Bytes: 1000}); err != nil {
			t.Errorf("the services of an earlier instance were not evicted: %v", err)
		}
	})
}

func TestObserverIsNotQueried(t *testing.T) {
	simulated(t, func(t *testing.T) {
		n := start(t, "node1")
		client := start(t, "client", asObserver)
		advertiseMany(t, n, 50)
		advertiseMany(t, client, 50)
		join(t, client, n)
		agree(t, n, client)
		if s := n.Stats().Services; s.Asked != 0 {
			t.Errorf("an observer was queried: %+v", s)
		}
	})
}

func TestOnlyMembersGetAnswersAtLimitedRate(t *testing.T) {
	simulated(t, func(t *testing.T) {
		n := start(t, "node1")
		advertiseMany(t, n, 1000)
		peer := aliveOf(t, &wirefmt.Metadata{Name: "node2", Instance: 7, Epoch: 1})
		must(t, deliverAlive(n, peer))
		query := func(q wirefmt.ServiceQuery) {
			t.Helper()
			msg, err := q.Append([]byte{wire.MsgVersion, wire.MsgQuery})
			if err != nil {
				t.Fatal(err)
			}
			n.handleMsg(msg)
		}
		good := wirefmt.ServiceQuery{Token: 1, Owner: n.Instance(), From: "node2", FromInstance: 7, Since: furtherServices(n).Revision}
		for _, change := range []func(*wirefmt.ServiceQuery){
			func(q *wirefmt.ServiceQuery) { q.Owner++ },
			func(q *wirefmt.ServiceQuery) { q.From = "node3" },
			func(q *wirefmt.ServiceQuery) { q.FromInstance++ },
			func(q *wirefmt.ServiceQuery) { q.From, q.FromInstance = "node1", n.Instance() },
		} {
			q := good
			change(&q)
			query(q)
		}
		if s := n.Stats().Services; s.FromStrangers != 4 || s.Served != 0 {
			t.Errorf("got %+v, want FromStrangers 4 and Served 0", s)
		}
		testwait.For(t, "an answer", func() bool { query(good); return n.Stats().Services.Served == 1 })
		good.Since = 0
		for range 100 {
			query(good)
		}
		if s := n.Stats().Services; s.Busy < 90 {
			t.Errorf("got %+v, want at least 90 Busy", s)
		}
	})
}

// An unreachable host does not delay answers to other hosts, however many names it uses for its queries.
func TestUnreachableHostDoesNotDelayAnswers(t *testing.T) {
	simulated(t, func(t *testing.T) {
		slow := netip.MustParseAddr("127.0.0.9")
		a := start(t, "node1", func(c *Config) {
			c.wired().Network = &partitionedNetwork{blocked: func(to netip.AddrPort) bool { return to.Addr() == slow }}
		})
		advertiseMany(t, a, 1000)
		const names = 250
		for i := range names {
			q := wirefmt.ServiceQuery{Token: 1, Owner: a.Instance(), From: fmt.Sprint("slow", i), FromInstance: 7, Stream: true}
			peer := aliveOf(t, &wirefmt.Metadata{Name: q.From, Instance: 7, Epoch: 1})
			peer.Addr = slow.AsSlice()
			must(t, deliverAlive(a, peer))
			msg, err := q.Append([]byte{wire.MsgVersion, wire.MsgQuery})
			if err != nil {
				t.Fatal(err)
			}
			a.handleMsg(msg)
		}
		if a.Stats().Services.Busy == 0 {
			t.Fatal("the slow host has not used up its share")
		}
		b := start(t, "node2")
		join(t, b, a)
		agree(t, a, b)
		if a.Stats().Services.Unsent > 1 {
			t.Error("node2's answer waited for those to the slow host")
		}
		testwait.For(t, "the memory is released", func() bool { return a.transport.Answers.Used() == 0 })
	})
}

// One name does not delay answers to other names, however many addresses its instances have.
func TestInstancesOfANameShareAnswerRate(t *testing.T) {
	simulated(t, func(t *testing.T) {
		a := start(t, "node1", func(c *Config) {
			c.wired().Network = &partitionedNetwork{blocked: func(to netip.AddrPort) bool { return to.Addr() != loopback }}
		})
		advertiseMany(t, a, 1000)
		for i := range uint64(60) {
			q := wirefmt.ServiceQuery{Token: 1, Owner: a.Instance(), From: "slow", FromInstance: i + 1, Stream: true}
			peer := aliveOf(t, &wirefmt.Metadata{Name: q.From, Instance: q.FromInstance, Epoch: 1})
			peer.Addr = []byte{127, 0, 1, byte(i + 1)}
			must(t, deliverAlive(a, peer))
			msg, err := q.Append([]byte{wire.MsgVersion, wire.MsgQuery})
			must(t, err)
			a.handleMsg(msg)
		}
		if got, want := a.Stats().Services.Busy, uint64(60-8); got != want {
			t.Errorf("%d queries were rejected, want %d", got, want)
		}
	})
}

// A query arrives only if it has the cluster's name and key.
func TestServicesNeedNameAndKey(t *testing.T) {
	simulated(t, func(t *testing.T) {
		key := withKey("0123456789abcdef")
		owner := start(t, "owner", key)
		advertiseMany(t, owner, 50)
		q := wirefmt.ServiceQuery{Token: 1, Owner: owner.Instance(), From: "nobody", FromInstance: 1}
		msg, err := q.Append([]byte{wire.MsgVersion, wire.MsgQuery})
		if err != nil {
			t.Fatal(err)
		}
		to := testRecord("owner", 1, 1, Alive)
		to.Addr = owner.transport.Advertise
		for i, sender := range []*Node{
			start(t, "no-key"),
			start(t, "other-key", withKey("fedcba9876543210")),
			start(t, "other-name", key, func(c *Config) { c.Cluster = "other" }),
			start(t, "member", key), // the only valid sender; must be last
		} {
			if owner.Stats().Services.FromStrangers != 0 {
				t.Errorf("a query from one of the first %d senders arrived", i)
			}
			_ = sender.dialer.SendPacket(to, msg)
			_ = sender.dialer.SendStream(testContext(t), to, msg)
		}
		testwait.For(t, "the queries with the right name and key arrive", func() bool { return owner.Stats().Services.FromStrangers >= 2 })
		if got := owner.Stats().Services.FromStrangers; got != 2 {
			t.Errorf("%d queries arrived, want 2", got)
		}
	})
}

// A peer with a recent revision gets only the changes. Any other peer gets the whole set.
func TestAnswerHasOnlyChangesSinceRevision(t *testing.T) {
	simulated(t, func(t *testing.T) {
		n := start(t, "node1")
		advertiseMany(t, n, 1000)
		parse := func(since uint64) wirefmt.ServiceAnswer {
			t.Helper()
			b, _ := furtherServices(n).Answer(wirefmt.ServiceQuery{Token: 1, Owner: 1, Since: since})
			a, err := wirefmt.ParseServiceAnswer(b)
			if err != nil {
				t.Fatal(err)
			}
			return a
		}
		revision := furtherServices(n).Revision
		if a := parse(0); a.Base != 0 || len(a.Services) != furtherServices(n).Len() || a.Revision != revision {
			t.Errorf("got %d services with base %d, want the whole set with base 0", len(a.Services), a.Base)
		}
		for i := range 10 {
			advertise(t, n, "name-0500/pub", fmt.Sprintf(":%d", 1+i))
		}
		if err := n.Withdraw("name-0501/pub"); err != nil {
			t.Fatal(err)
		}
		want := []wirefmt.Service{{Name: "name-0500/pub", Endpoint: ":10"}, {Name: "name-0501/pub"}}
		if a := parse(revision); a.Base != revision || !slices.Equal(a.Services, want) || a.Total != furtherServices(n).Len() || a.Revision != revision+11 {
			t.Errorf("got answer %+v, want the changes %v", a, want)
		}
		if a := parse(revision + 11); a.Base != revision+11 || len(a.Services) != 0 {
			t.Errorf("current revision: got %+v, want no changes", a)
		}
		if a := parse(revision + 12); a.Base != 0 {
			t.Errorf("future revision: got %+v, want the whole set", a)
		}
	})
}

func manyNames(count int) []wirefmt.Service {
	services := make([]wirefmt.Service, count)
	for i := range services {
		services[i] = wirefmt.Service{Name: fmt.Sprintf("name-%06d", i), Endpoint: fmt.Sprintf(":%d", 1+i)}
	}
	return services
}
