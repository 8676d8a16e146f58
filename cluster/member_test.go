package cluster

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/hashicorp/memberlist"
	"github.com/parley-mesh/parley/cluster/internal/roster"
	"github.com/parley-mesh/parley/cluster/internal/wire"
	"github.com/parley-mesh/parley/internal/auth/pki"
	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
)

func TestJoinAndFail(t *testing.T) {
	simulated(t, func(t *testing.T) {
		nodes := startCluster(t, "node1", "node2", "node3")
		events := watch(t, nodes[0])
		if err := nodes[2].Close(); err != nil {
			t.Fatal(err)
		}
		waitStatus(t, nodes[0], "node3", Failed)
		waitStatus(t, nodes[1], "node3", Failed)
		testwait.For(t, "the event", func() bool { return events.of("node3") == "failed" })
		_, err := nodes[0].Lookup("node3", "x")
		var failed interface{ NodeFailed() bool }
		if !errors.Is(err, ErrFailed) || !errors.As(err, &failed) || !failed.NodeFailed() || !strings.Contains(err.Error(), " ago, at ") {
			t.Errorf("Lookup of a failed node: got %v, want ErrFailed with the time and address", err)
		}
		if names := slices.Sorted(maps.Keys(friend.Of(nodes[0]).Recipients("x"))); !slices.Equal(names, []string{"node2"}) {
			t.Errorf("got recipients %v, want [node2]", names)
		}
		for name, want := range map[string]bool{"node1": false, "node2": true, "node3": false, "unknown": false} {
			if got := friend.Of(nodes[0]).Lacks(name, "x"); got != want {
				t.Errorf("Lacks(%q) = %v, want %v", name, got, want)
			}
		}
		if s := nodes[0].Stats(); s.Alive != 2 || s.Failed != 1 || s.Left != 0 {
			t.Errorf("got stats %+v, want 2 alive, 1 failed, 0 left", s)
		}
	})
}

func TestLeave(t *testing.T) {
	simulated(t, func(t *testing.T) {
		nodes := startCluster(t, "node1", "node2", "node3")
		events, own := watch(t, nodes[0]), watch(t, nodes[2])
		if err := nodes[2].Leave(testContext(t)); err != nil {
			t.Fatal(err)
		}
		// Leave waits until the other nodes know, so the test does not poll.
		for _, n := range nodes[:2] {
			if status(n, "node3") != Left {
				t.Errorf("after Leave, %s sees node3 %s, want left", n.Name(), status(n, "node3"))
			}
		}
		select {
		case <-nodes[2].Done():
		default:
			t.Error("Leave returned before Done was closed")
		}
		if err := nodes[2].Err(); err != nil {
			t.Errorf("Err() after Leave = %v, want nil", err)
		}
		_, err := nodes[0].Lookup("node3", "x")
		if !errors.Is(err, ErrLeft) {
			t.Errorf("Lookup of a node that left: got %v, want ErrLeft", err)
		}
		// memberlist drops the node later, which must not turn Left into Failed.
		testwait.For(t, "memberlist drops node3", func() bool { return nodes[0].ml.NumMembers() == 2 })
		if got := events.of("node3"); got != "left" {
			t.Errorf("got events %q for node3, want left", got)
		}
		testwait.For(t, "its own event", func() bool { return own.of("node3") == "left" })
	})
}

// A goodbye can arrive in metadata, in a packet or in a state exchange.
func TestLateGoodbyeCorrectsFailedToLeft(t *testing.T) {
	t.Parallel()
	md := wirefmt.Metadata{Name: "node2", Instance: 7, Epoch: 1}
	leaving := md
	leaving.Leaving = true
	for name, say := range map[string]func(n *Node){
		"metadata": func(n *Node) { _ = callbacks(n).NotifyAlive(aliveOf(t, &leaving)) },
		"packet":   func(n *Node) { n.handleMsg(wire.Goodbye("node2", 7)) },
		"state": func(n *Node) {
			s := wire.State{From: wire.Instance{Name: "node3", ID: 9}, Departed: []wire.Instance{{Name: "node2", ID: 7}}}
			n.exchanges.mergeState(s.Append(nil))
		},
	} {
		t.Run(name, func(t *testing.T) {
			simulated(t, func(t *testing.T) {
				n := start(t, "node1")
				d := callbacks(n)
				events := watch(t, n)
				peer := aliveOf(t, &md)
				if err := d.NotifyAlive(peer); err != nil {
					t.Fatal(err)
				}
				d.NotifyJoin(peer)
				d.NotifyLeave(peer)
				waitStatus(t, n, "node2", Failed)
				say(n)
				if status(n, "node2") != Left {
					t.Errorf("got status %s after the goodbye, want left", status(n, "node2"))
				}
				// The node passes the departure on in its next state exchange.
				state, err := wire.ParseState(n.exchanges.localState())
				if err != nil || !slices.Contains(state.Departed, wire.Instance{Name: "node2", ID: 7}) {
					t.Errorf("got state %+v, %v; want node2 among the departed", state, err)
				}
				// An old alive message must not revive the instance.
				if err := d.NotifyAlive(peer); err == nil {
					t.Error("an alive message was accepted after the goodbye")
				}
				d.NotifyJoin(peer)
				d.NotifyLeave(peer)
				testwait.For(t, "the events", func() bool { return events.of("node2") == "joined failed left" })
			})
		})
	}
}

// aliveOf returns the node that memberlist would pass to the callbacks for md.
func aliveOf(t testing.TB, md *wirefmt.Metadata) *memberlist.Node {
	meta, err := md.Append(nil)
	if err != nil {
		t.Fatal(err)
	}
	return &memberlist.Node{
		Name: roster.Key(md.Name, md.Instance), Addr: net.IPv4(127, 0, 0, 1).To4(), Port: 1, Meta: meta,
		PMin: 1, PMax: memberlist.ProtocolVersionMax, PCur: memberlistProtocol, DMax: 1,
	}
}

func TestRestartElsewhere(t *testing.T) {
	simulated(t, func(t *testing.T) {
		nodes := startCluster(t, "node1", "node2", "node3")
		old := nodes[1]
		if err := old.Advertise("mail", ":1111"); err != nil {
			t.Fatal(err)
		}
		ctx := testContext(t)
		if err := nodes[0].WaitForNode(ctx, "node2", "mail"); err != nil {
			t.Fatal(err)
		}
		events := watch(t, nodes[0])
		if err := old.Close(); err != nil {
			t.Fatal(err)
		}
		again := start(t, "node2")
		if err := again.Advertise("mail", ":2222"); err != nil {
			t.Fatal(err)
		}
		join(t, again, nodes[2])
		testwait.For(t, "node1 finds node2 at its new address", func() bool {
			e, err := nodes[0].Lookup("node2", "mail")
			return err == nil && e.URL == "tcp://127.0.0.1:2222" && e.Instance == again.Instance()
		})
		if nodes[0].instanceStatus(old.key) != Alive {
			t.Log("the old instance was found dead sooner than expected; the case is weaker")
		}
		testwait.For(t, "the old instance is dropped", func() bool { return nodes[0].instanceStatus(old.key) == "" })
		if got := events.of("node2"); got != "joined" {
			t.Errorf("events of node2 are %q, want joined only", got)
		}
		converge(t, nodes[0], again, nodes[2])
	})
}

// instanceStatus returns "" for an instance that is not in the table.
func (n *Node) instanceStatus(key string) Status {
	n.roster.RLock()
	defer n.roster.RUnlock()
	if r := n.table.Get(key); r != nil {
		return Status(r.Status)
	}
	return ""
}

func TestObserver(t *testing.T) {
	simulated(t, func(t *testing.T) {
		nodes := startCluster(t, "node1", "node2")
		events := watch(t, nodes[0])
		for _, end := range []struct {
			name string
			stop func(*Node) error
		}{
			{"client-leaves", func(n *Node) error { return n.Leave(testContext(t)) }},
			{"client-dies", (*Node).Close},
		} {
			client := start(t, end.name, asObserver)
			if err := client.Advertise("mail", ":1111"); err != nil {
				t.Fatal(err)
			}
			join(t, client, nodes[0])
			for _, n := range nodes {
				testwait.For(t, "the observer is counted", func() bool { return n.Stats().Observers == 1 })
				if _, known := n.Member(end.name); known || len(n.Members()) != 2 || len(friend.Of(n).Recipients("mail")) != 1 {
					t.Errorf("%s lists the observer", n.Name())
				}
				if _, err := n.Lookup(end.name, "mail"); !errors.Is(err, ErrUnknownNode) {
					t.Errorf("Lookup of an observer: got %v, want ErrUnknownNode", err)
				}
				for set := range n.Providers(testContext(t), "mail") {
					if len(set) != 0 {
						t.Errorf("got providers %v, want none", set)
					}
					break
				}
			}
			if len(client.Members()) != 2 {
				t.Errorf("the observer sees %v, want 2 members", client.Members())
			}
			if e, err := client.Lookup(end.name, "mail"); err != nil || e.Instance != client.Instance() {
				t.Errorf("the observer does not find itself: %v, %v", e, err)
			}
			if err := end.stop(client); err != nil {
				t.Fatal(err)
			}
			for _, n := range nodes {
				testwait.For(t, "the observer is gone", func() bool { return n.Stats().Observers == 0 })
				if s := n.Stats(); s.Left != 0 || s.Failed != 0 {
					t.Errorf("%s lists an observer that is gone: %+v", n.Name(), s)
				}
			}
			if got := events.of(end.name); got != "" {
				t.Errorf("got events %q for an observer, want none", got)
			}
		}
	})
}

func TestTwoClustersInOneProcess(t *testing.T) {
	a, b := startCluster(t, "node1", "node2"), startCluster(t, "node1", "node2")
	if a[0].Instance() == b[0].Instance() || len(a[0].Members()) != 2 || len(b[0].Members()) != 2 {
		t.Error("the clusters mixed")
	}
}

func TestConcurrentUse(t *testing.T) {
	simulated(t, func(t *testing.T) {
		nodes := startCluster(t, "node1", "node2", "node3")
		ctx, cancel := context.WithCancel(testContext(t))
		var wg sync.WaitGroup
		for _, n := range nodes {
			for _, use := range []func(){
				func() {
					for _, m := range n.Members() {
						m.Tags["x"], m.Services["y"] = "written to", Endpoint{} // the caller owns these copies
					}
				},
				func() { _, _ = n.Lookup("node2", "mail") },
				func() { _ = n.Stats() },
				func() { _ = friend.Of(n).Recipients("mail") },
				func() { _ = n.Advertise("mail", ":1234"); _ = n.Withdraw("mail") },
				func() { _ = n.SetTags(map[string]string{"t": time.Now().String()[:19]}) },
				func() { _, _ = n.port.Call(ctx, "node1", []byte("hello")) },
				func() { _ = n.port.Write(ctx, "node1", []byte("hello")); time.Sleep(time.Millisecond) },
				func() {
					ctx, stop := context.WithTimeout(ctx, time.Millisecond)
					for range n.Events(ctx) {
					}
					for range n.Providers(ctx, "mail") {
					}
					stop()
				},
			} {
				wg.Go(func() {
					for ctx.Err() == nil {
						use()
						time.Sleep(10 * time.Millisecond)
					}
				})
			}
		}
		time.AfterFunc(500*time.Millisecond, cancel)
		wg.Wait()
		for _, m := range nodes[0].Members() {
			if m.Tags["x"] != "" {
				t.Error("a write to the result of Members changed the node's state")
			}
		}
		converge(t, nodes...)
	})
}

// A node restarts faster than its crashes are detected. It declares that its earlier instances have left.
func TestCrashLoopLeavesOneLiveInstance(t *testing.T) {
	t.Parallel()
	for _, proven := range []bool{false, true} {
		t.Run(fmt.Sprint("proven ", proven), func(t *testing.T) {
			simulated(t, func(t *testing.T) {
				securities := make(map[string]*Security)
				if w := newPKI(t); proven {
					for _, name := range []string{"a", "b", "looper"} {
						securities[name] = w.security(t, name, pki.Leaf{})
					}
				}
				begin := func(name string) *Node {
					return start(t, name, func(c *Config) {
						c.Security = securities[name]
						c.hooks.memberlist = func(m *memberlist.Config) { m.ProbeInterval = time.Hour }
					})
				}
				a, b, last := begin("a"), begin("b"), begin("looper")
				join(t, b, a)
				converge(t, a, b)
				for range 10 {
					join(t, last, a)
					_ = last.Close()
					last = begin("looper")
				}
				join(t, last, a)
				converge(t, a, b, last)
				testwait.For(t, "the earlier instances are gone", func() bool { return a.liveInstances("looper") == 1 })
			})
		})
	}
}

// liveInstances counts the instances of a name that are alive in the table or in memberlist.
func (n *Node) liveInstances(name string) int {
	n.roster.RLock()
	defer n.roster.RUnlock()
	count := 0
	for r := range n.table.All() {
		if r.Name == name && (r.Alive() || n.table.MemberlistHolds(r.Key)) {
			count++
		}
	}
	return count
}

// The observers share one certificate. Each finds every service, although the members list only one of them.
func TestManyObservers(t *testing.T) {
	simulated(t, func(t *testing.T) {
		w := newPKI(t)
		small := func(c *Config) { c.MaxMembers = 3 }
		a, b := w.start(t, "a", small), w.start(t, "b", small)
		join(t, b, a)
		advertiseMany(t, b, 50) // most do not fit in the metadata
		converge(t, a, b)
		operator := w.security(t, "operator", pki.Leaf{})
		observers := make([]*Node, 4)
		for i := range observers {
			observers[i] = start(t, "operator", asObserver, func(c *Config) { c.Security = operator })
			join(t, observers[i], a)
		}
		if a.liveInstances("operator") != 1 {
			t.Errorf("got %d live instances, want 1", a.liveInstances("operator"))
		}
		for _, one := range observers {
			testwait.For(t, "it finds all services", func() bool { return len(offers(one, "b")) == 50 })
		}
	})
}
