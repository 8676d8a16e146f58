//go:build integration

package leaves

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/netip"
	"os"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/broadcast"
	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
	"github.com/parley-mesh/parley/internal/testutil/simnet"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/outbox"
)

// pastExpiry is long enough for an unused selector to expire.
const pastExpiry = 13 * time.Minute

func asObserver(cfg *parley.Config) { cfg.Cluster.Observer, cfg.Handler = true, nil }

// trackedLeaves returns the other leaves in the member list, without causing a lookup.
func (n *node) trackedLeaves() (names []string) {
	for _, m := range n.Cluster.Members() {
		if m.Leaf && m.Name != n.Name() {
			names = append(names, m.Name)
		}
	}
	return names
}

func (w *world) wantTracked(n *node, want ...string) {
	w.t.Helper()
	if got := n.trackedLeaves(); !slices.Equal(got, want) {
		w.t.Errorf("%s tracks %v, want %v", n.Name(), got, want)
	}
}

func (w *world) devices(count int, changes ...func(*parley.Config)) (leaves []*node) {
	for i := range count {
		leaves = append(leaves, w.leaf(fmt.Sprint("dev", i), changes...))
	}
	time.Sleep(5 * time.Second)
	return leaves
}

// viewers are the kinds of node that track leaves on demand.
var viewers = map[string]func(*world) *node{
	"leaf":     func(w *world) *node { return w.leaf("viewer") },
	"observer": func(w *world) *node { return w.member("viewer", asObserver) },
	"observer as a leaf": func(w *world) *node {
		return w.leaf("viewer", asObserver, func(cfg *parley.Config) { cfg.Cluster.Leaf = cluster.LeafAlways })
	},
}

func forEachViewer(t *testing.T, test func(t *testing.T, w *world, viewer *node, devices []*node)) {
	for kind, start := range viewers {
		t.Run(kind, func(t *testing.T) {
			simulate(t, func(t *testing.T, w *world) {
				w.members(4)
				devices := w.devices(3)
				test(t, w, start(w), devices)
			})
		})
	}
}

func TestLeafIsTrackedOnlyWhileItIsUsed(t *testing.T) {
	testwait.LongOnly(t)
	forEachViewer(t, func(t *testing.T, w *world, viewer *node, _ []*node) {
		w.wantTracked(viewer)
		for range 2 {
			must(t, viewer.Mail.Send(t.Context(), "dev1", "", nil))
			w.wantTracked(viewer, "dev1")
			time.Sleep(pastExpiry)
			w.wantTracked(viewer)
		}
	})
}

func TestUnknownNodeIsReportedOnlyAfterTheAnswer(t *testing.T) {
	forEachViewer(t, func(t *testing.T, w *world, viewer *node, _ []*node) {
		for _, name := range []string{"dev0", "late"} {
			if _, err := viewer.Cluster.Lookup(name, "unicast-rep"); !errors.Is(err, cluster.ErrNotFetched) {
				t.Errorf("first lookup of %s: got %v, want ErrNotFetched", name, err)
			}
		}
		var err error
		took := timed(func() { err = viewer.Mail.Send(t.Context(), "late", "", nil) })
		if !errors.Is(err, cluster.ErrUnknownNode) || took > 3*leafTrip {
			t.Errorf("got %v after %v, want ErrUnknownNode within three round trips", err, took)
		}
		w.leaf("late")
		time.Sleep(time.Second)
		must(t, viewer.Mail.Send(t.Context(), "late", "", nil))
	})
}

func TestGroupsAreTrackedOnDemand(t *testing.T) {
	forEachViewer(t, func(t *testing.T, w *world, viewer *node, devices []*node) {
		must(t, devices[0].Enter("workers"))
		must(t, devices[1].Cluster.SetTags(map[string]string{"role": "camera"}))
		time.Sleep(time.Second)
		for group, want := range map[string]string{"@workers": "dev0", "@role=camera": "dev1"} {
			if reply, err := viewer.Mail.Request(t.Context(), group, "", nil); err != nil || string(reply) != want {
				t.Errorf("%s: got %q, %v; want %q", group, reply, err, want)
			}
		}
		if err := viewer.Mail.Send(t.Context(), "@nobody", "", nil); !errors.Is(err, cluster.ErrEmptyGroup) {
			t.Errorf("@nobody: got %v, want ErrEmptyGroup", err)
		}
		w.wantTracked(viewer, "dev0", "dev1")
	})
}

func TestLeafThatExitsAGroupIsNoLongerListed(t *testing.T) {
	forEachViewer(t, func(t *testing.T, w *world, viewer *node, devices []*node) {
		must(t, viewer.Cluster.FetchServices(t.Context(), "@workers", ""))
		must(t, devices[2].Cluster.Enter("workers"))
		time.Sleep(2 * time.Second)
		w.wantTracked(viewer, "dev2")
		must(t, devices[2].Cluster.Exit("workers"))
		time.Sleep(2 * time.Second)
		w.wantTracked(viewer)
	})
}

func TestWatchedGroupDoesNotExpire(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		w.members(2)
		viewer, worker := w.leaf("viewer"), w.leaf("worker")
		must(t, worker.Enter("workers"))
		time.Sleep(time.Second)
		must(t, viewer.Cluster.FetchServices(t.Context(), "@workers", ""))
		for end := time.After(2 * pastExpiry); ; {
			changed := friend.Of(viewer.Cluster).GroupsChanged()
			if members, err := viewer.Cluster.GroupMembers("@workers"); err != nil || len(members) != 1 {
				t.Fatalf("got members %v, %v; want one", members, err)
			}
			select {
			case <-changed:
			case <-end:
				return
			}
		}
	})
}

func TestReliableBroadcastCoversTheWholeFleet(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		accept := func(cfg *parley.Config) {
			cfg.BroadcastHandler = broadcast.HandlerFunc(func(context.Context, broadcast.Message) error { return nil })
		}
		w.member("hub", accept)
		devices := w.devices(4, accept)
		devices[3].process.Kill()
		time.Sleep(20 * time.Second)
		receipt, _ := devices[0].Broadcast.Reliable(t.Context(), "", nil)
		if !slices.Equal(receipt.Handled, []string{"dev1", "dev2", "hub"}) || !errors.Is(receipt.Unreached["dev3"], cluster.ErrFailed) {
			t.Errorf("got receipt %+v, want every live node handled and dev3 failed", receipt)
		}
		time.Sleep(4 * time.Minute)
		w.wantTracked(devices[0])
	})
}

func TestOutboxWaitsForALeafThatItHasNeverSeen(t *testing.T) {
	for _, target := range []string{"late", "@late"} {
		t.Run(target, func(t *testing.T) {
			simulate(t, func(t *testing.T, w *world) {
				w.members(2)
				sender := w.leaf("sender", func(cfg *parley.Config) { cfg.DataDir = t.TempDir() })
				_, err := sender.Outbox.Put(t.Context(), target, "", nil, outbox.Options{})
				must(t, err)
				time.Sleep(pastExpiry)
				var handled atomic.Bool
				late := w.leaf("late", func(cfg *parley.Config) {
					cfg.DataDir = t.TempDir()
					cfg.InboxHandler = outbox.HandlerFunc(func(context.Context, *outbox.Tx, outbox.Message) error {
						handled.Store(true)
						return nil
					})
				})
				must(t, late.Enter("late"))
				w.within(3*time.Second, "the message is handled", handled.Load)
				time.Sleep(pastExpiry)
				w.wantTracked(sender)
			})
		})
	}
}

func TestIdleConnectionKeepsItsLeafTracked(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		w.members(2)
		devices := w.devices(2)
		listener, err := devices[1].Listen("echo")
		must(t, err)
		go func() {
			if conn, err := listener.Accept(); err == nil {
				_, _ = io.Copy(conn, conn)
			}
		}()
		conn, err := devices[0].Dial(t.Context(), "dev1", "echo")
		must(t, err)
		defer conn.Close()
		time.Sleep(2 * pastExpiry)
		_, err = conn.Write([]byte("x"))
		must(t, err)
		_, err = conn.Read(make([]byte, 1))
		must(t, err)
	})
}

func TestFrozenHomeDelaysAFirstContactOnlyBriefly(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		members := w.members(2)
		viewer := w.leaf("viewer", savePower)
		time.Sleep(5 * time.Second)
		w.cut(members[1])
		var err error
		took := timed(func() { err = viewer.Mail.Send(t.Context(), "nobody", "", nil) })
		if !errors.Is(err, cluster.ErrUnknownNode) || took > time.Second {
			t.Errorf("got %v after %v, want ErrUnknownNode within 1s", err, took)
		}
	})
}

func TestLeafWithoutAHomeDoesNotCallALeafUnknown(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		w.members(2)
		devices := w.devices(2)
		heal := w.cut(devices[0])
		time.Sleep(20 * time.Second)
		err := devices[0].Mail.Send(t.Context(), "dev1", "", nil)
		if lookup, ok := errors.AsType[*cluster.LookupError](err); !ok || !lookup.NoHome || errors.Is(err, cluster.ErrUnknownNode) {
			t.Errorf("got %v, want a LookupError with NoHome", err)
		}
		heal()
		w.within(5*time.Second, "a send succeeds", func() bool { return devices[0].Mail.Send(t.Context(), "dev1", "", nil) == nil })
	})
}

func TestNeighborsFirstTalkWhileTheirUplinkIsDown(t *testing.T) {
	testwait.LongOnly(t)
	simulate(t, func(t *testing.T, w *world) {
		w.members(6)
		w.office = w.net.AddSite(netip.MustParseAddr("203.0.113.2"), simnet.NATDrops)
		w.leaf("elsewhere") // at another site with the same private addresses
		w.office = w.net.AddSite(netip.MustParseAddr("203.0.113.1"), simnet.NATDrops)
		a := w.leaf("a", savePower)
		var b *node // shares no home with a, so a learns of it only through other members
		for i := 0; b == nil; i++ {
			b = w.leaf(fmt.Sprint("b", i), savePower)
			time.Sleep(5 * time.Second)
			isShared := func(home string) bool { return slices.Contains(a.Cluster.Reach().Homes, home) }
			if i < 20 && slices.ContainsFunc(b.Cluster.Reach().Homes, isShared) {
				b.process.Kill()
				b = nil
			}
		}
		devices := []*node{a, b}
		time.Sleep(pastExpiry)
		if tracked := a.trackedLeaves(); slices.Contains(tracked, "elsewhere") {
			t.Errorf("a tracks %v, want no leaf of the other site", tracked)
		}
		w.office.SetUplink(simnet.Fault{Cut: true})
		time.Sleep(2 * time.Minute)
		for _, from := range devices {
			for _, to := range devices {
				must(t, from.Mail.Send(t.Context(), to.Name(), "", nil))
			}
		}
	})
}

func TestMapsOnDemand(t *testing.T) {
	testwait.LongOnly(t)
	tests := map[string]struct {
		options      cluster.MapOptions
		onTheMember  bool
		wantsTracked []string
	}{
		"a member shares it":    {onTheMember: true},
		"only leaves share it":  {wantsTracked: []string{"dev0"}},
		"its keys have holders": {options: cluster.MapOptions{Owned: true}, onTheMember: true, wantsTracked: []string{"dev0"}},
	}
	for name, test := range tests {
		t.Run(name, func(t *testing.T) {
			simulate(t, func(t *testing.T, w *world) {
				open := func(n *node) *cluster.Map[int] {
					m, err := cluster.ShareMapWith[int](n.Cluster, "flags", test.options)
					must(t, err)
					must(t, m.Synced(t.Context()))
					return m
				}
				if members := w.members(2); test.onTheMember {
					open(members[0])
				}
				devices := w.devices(3)
				first := open(devices[0])
				must(t, first.Set("before", 1))
				time.Sleep(5 * time.Second)
				second := open(devices[1])
				if _, ok := second.Get("before"); !ok {
					t.Error("the synced map lacks a key")
				}
				time.Sleep(pastExpiry)
				must(t, first.Set("after", 1))
				w.within(2*time.Second, "the change arrives", func() bool { return second.Len() == 2 })
				w.wantTracked(devices[1], test.wantsTracked...)
			})
		})
	}
}

// The traffic that a leaf spends on its member list does not grow with the number of leaves.
func TestCostOfALeafDoesNotDependOnTheFleet(t *testing.T) {
	testwait.LongOnly(t)
	type cost struct{ start, churn int64 }
	measure := func(size int) (c cost) {
		simulate(t, func(t *testing.T, w *world) {
			w.members(3)
			others := w.devices(size)
			w.meter = new(atomic.Int64)
			meter := w.meter
			w.leaf("metered", savePower)
			w.meter = nil
			time.Sleep(time.Minute)
			c.start = meter.Swap(0)
			for _, other := range others {
				other.process.Kill()
				w.leaf(other.Name())
			}
			time.Sleep(20 * time.Second)
			c.churn = meter.Load()
		})
		return c
	}
	small, large := measure(2), measure(20)
	t.Logf("among 2 leaves: %+v; among 20: %+v", small, large)
	if large.start > small.start*5/4 || large.churn > small.churn+500 {
		t.Error("the cost grows with the fleet")
	}
}

func TestLeafWithTooManySelectorsTracksAllLeaves(t *testing.T) {
	testwait.LongOnly(t)
	for prefix, count := range map[string]int{"name": 3000, "@group": 300} {
		t.Run(prefix, func(t *testing.T) {
			simulate(t, func(t *testing.T, w *world) {
				w.members(2)
				devices := w.devices(2)
				for i := range count {
					must(t, devices[0].Cluster.FetchServices(t.Context(), fmt.Sprint(prefix, i), ""))
				}
				w.wantTracked(devices[0], "dev1")
				if log := w.named("hub0").log.String(); strings.Contains(log, "closed a control connection") {
					t.Errorf("the home has logged:\n%s", log)
				}
				time.Sleep(pastExpiry)
				w.wantTracked(devices[0])
			})
		})
	}
}

func TestSelectorsDoNotExpireWithoutAHome(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		w.member("hub")
		devices := w.devices(2, savePower)
		must(t, devices[0].Cluster.FetchServices(t.Context(), "dev1", ""))
		heal := w.cut(devices[0])
		time.Sleep(pastExpiry)
		heal()
		w.until("it has a home", func() bool { return len(devices[0].Cluster.Reach().Homes) > 0 })
		w.wantTracked(devices[0], "dev1")
	})
}

func TestObserverReachesTheLeafWhoseNameItHas(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		w.members(2)
		w.devices(1)
		if reply, err := w.member("dev0", asObserver).Mail.Request(t.Context(), "dev0", "", nil); err != nil || string(reply) != "dev0" {
			t.Errorf("got %q, %v; want a reply from dev0", reply, err)
		}
	})
}

// The only server restarts. One leaf reconnects first and then sends to the other, which it has never contacted.
func TestRestartedHomeExpectsItsLeaves(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		dir := t.TempDir()
		withData := func(cfg *parley.Config) { cfg.DataDir, cfg.Seeds = dir, nil }
		hub := w.member("hub", withData)
		early, late := w.leaf("early"), w.leaf("late")
		readings := w.subscribe(late, "readings")
		time.Sleep(time.Minute)
		heal := w.cut(late)
		hub.process.Kill()
		_ = hub.Close()
		w.hosts, w.dir = 0, t.TempDir() // reuse the address
		hub = w.member("hub", withData)
		w.until("one leaf is back", func() bool { return list([]*node{hub}, []*node{early}, cluster.Alive) })

		time.AfterFunc(3*time.Second, heal)
		if r := w.publish(early, "readings", "first"); !slices.Equal(r.Lacking, []string{"hub"}) {
			t.Errorf("the receipt is %+v, want the home lacking", r)
		}
		must(t, early.Mail.Send(t.Context(), "late", "", nil))
		w.receives(readings, "[] missed 1")
		time.Sleep(10 * time.Second)
		if r := w.publish(early, "other", ""); len(r.Lacking) > 0 {
			t.Errorf("got receipt %+v after all leaves returned, want nothing lacking", r)
		}
	})
}

func TestNeighborsFirstPublishWhileTheirUplinkIsDown(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		w.members(2)
		w.office = w.net.AddSite(netip.MustParseAddr("203.0.113.1"), simnet.NATDrops)
		sensor, siren, panel := w.leaf("sensor"), w.leaf("siren"), w.leaf("panel")
		alarms := w.subscribe(siren, "door")
		time.Sleep(5 * time.Second)
		w.office.SetUplink(simnet.Fault{Cut: true})
		time.Sleep(time.Minute)
		w.publish(sensor, "door", "open")
		w.receives(alarms, "[open]")

		time.Sleep(time.Minute) // the first message is no longer held
		shown := w.listen(panel, "door")
		time.Sleep(10 * time.Second)
		w.publish(sensor, "door", "closed")
		w.receives(shown, "[closed] missed 1") // the publisher cannot tell that the subscription is newer
	})
}

func TestMapOfLeavesThatAMembersFilterMatchesByChance(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		open := func(n *node, name string) *cluster.Map[int] {
			m, err := cluster.ShareMap[int](n.Cluster, name)
			must(t, err)
			must(t, m.Synced(t.Context()))
			return m
		}
		hub, names := w.member("hub"), []string{"settings", "flags", "users", "sessions"}
		for _, name := range names {
			open(hub, name)
		}
		var md wirefmt.Metadata
		md.SetStates(names, 100)
		name := "site"
		for i := 0; !md.States.MayHave(name); i++ {
			name = fmt.Sprint("site", i)
		}
		devices := w.devices(2)
		must(t, open(devices[0], name).Set("a", 1))
		time.Sleep(5 * time.Second)
		if _, ok := open(devices[1], name).Get("a"); !ok {
			t.Errorf("the synced map %s lacks its key", name)
		}
	})
}

func TestObserverDoesNotWaitForAFailedSubscriber(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		w.members(2)
		devices := w.devices(2)
		w.subscribe(devices[0], "config")
		present := w.subscribe(devices[1], "config")
		devices[0].process.Kill()
		time.Sleep(time.Minute)
		observer := w.member("command", asObserver)
		if r := w.publish(observer, "config", "new"); len(r.Lacking) > 0 {
			t.Errorf("got receipt %+v, want nothing lacking", r)
		}
		w.receives(present, "[new]")
	})
}

func TestRestartedHomeRemembersTheSubscriptionsOfAnOfflineLeaf(t *testing.T) {
	for _, offline := range []time.Duration{0, time.Minute} {
		simulate(t, func(t *testing.T, w *world) {
			dir := t.TempDir()
			withData := func(cfg *parley.Config) { cfg.DataDir, cfg.Seeds = dir, nil }
			hub := w.member("hub", withData)
			publisher, sleeper := w.leaf("publisher"), w.leaf("sleeper")
			w.subscribe(sleeper, "earlier")
			time.Sleep(time.Minute)
			readings := w.subscribe(sleeper, "readings") // a second subscription does not change the member list
			time.Sleep(time.Minute)
			heal := w.cut(sleeper)
			time.Sleep(offline)
			atCrash := t.TempDir() // a copy from before Close saves anything
			must(t, os.CopyFS(atCrash, os.DirFS(dir)))
			dir = atCrash
			hub.process.Kill()
			_ = hub.Close()
			w.hosts, w.dir = 0, t.TempDir() // reuse the address
			hub = w.member("hub", withData)
			w.until("one leaf is back", func() bool { return list([]*node{hub}, []*node{publisher}, cluster.Alive) })
			time.Sleep(5 * time.Second)

			if r := w.publish(publisher, "readings", "missed"); !slices.Equal(r.Down, []string{"sleeper"}) {
				t.Errorf("the receipt is %+v, want the subscriber down", r)
			}
			heal()
			w.receives(readings, "[] missed 1")
		})
	}
}
