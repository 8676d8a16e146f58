//go:build integration

package leaves

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/testutil/simnet"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/pubsub"
	"github.com/parley-mesh/parley/unicast"
)

func TestPublishersContactOnlyMatchingNodes(t *testing.T) {
	testwait.LongOnly(t)
	for _, servers := range []int{1, 3} {
		for _, collectorIsLeaf := range []bool{false, true} {
			t.Run(fmt.Sprint(servers, " servers, leaf collector ", collectorIsLeaf), func(t *testing.T) {
				simulate(t, func(t *testing.T, w *world) {
					hubs := w.members(servers)
					collector := hubs[0]
					if collectorIsLeaf {
						collector = w.leaf("collector", device)
					}
					devices := w.subscribers(6)
					readings := w.subscribe(collector, "readings.*")
					w.undisturbed("a first publish", devices[1:], func() { w.handledBy(devices[0], "readings.dev-0", collector.Name()) })
					for _, n := range devices[1:] {
						w.handledBy(n, "readings."+n.Name(), collector.Name())
					}
					if readings.count() != len(devices) {
						t.Errorf("the collector received %v, want one reading per device", readings)
					}

					w.undisturbed("an unrelated subscription", devices, func() {
						w.subscribe(collector, "alarms.*").Close()
						w.subscribe(hubs[servers-1], "alarms.*").Close()
						w.subscribe(w.leaf("late", device), "config.late")
					})
					w.undisturbed("a server's publish", devices[1:], func() {
						w.handledBy(hubs[0], "config.dev-0", "dev-0")
						w.publish(hubs[0], "config.nobody", "kept", pubsub.Keep)
					})
					w.undisturbed("a leaf's publish", devices[2:], func() { w.handledBy(devices[1], "config.dev-0", "dev-0") })
					for _, far := range []bool{false, true} {
						w.undisturbed("a command's publish", devices[1:], func() {
							w.handledBy(w.start(fmt.Sprint("cli-", far), far, command), "config.dev-0", "dev-0")
						})
					}
					w.undisturbed("a leaf's restart", devices[:5], func() {
						must(t, devices[5].Shutdown(t.Context()))
						restarted := w.leaf("dev-5", device)
						w.subscribe(restarted, "config.dev-5")
						w.handledBy(restarted, "readings.dev-5", collector.Name())
					})
				})
			})
		}
	}
}

func TestSubscriptionAfterRollingRestartDialsNoLeaf(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		hubs := w.members(3)
		devices := w.subscribers(4)
		late := w.leaf("late", device, trackAll) // it tracks every other leaf, so it could dial them
		w.undisturbed("a first subscription", devices, func() {
			for _, hub := range hubs[1:] {
				must(t, hub.Shutdown(t.Context()))
				w.member(hub.Name())
				time.Sleep(3 * time.Second)
			}
			w.subscribe(late, "config.late")
		})
		w.handledBy(w.named("hub2"), "config.late", "late")
		w.handledBy(w.named("hub1"), "config.dev-1", "dev-1")
	})
}

// The homes are farther from each other than from their leaves, so only the barrier orders the two declarations.
func TestFirstPublishRacesFirstSubscription(t *testing.T) {
	testwait.LongOnly(t)
	simulate(t, func(t *testing.T, w *world) {
		hubs := w.members(6)
		devices := w.subscribers(10)
		publisher, subscriber := w.pairWithoutCommonHome(devices)
		w.net.Add(simnet.Fault{Hits: func(a, b netip.Addr) bool { return !anyFar(a, b) }, Latency: 150 * time.Millisecond})
		time.Sleep(10 * time.Second)
		observer := w.start("cli", true, command)
		for i, pair := range [][2]*node{{publisher, subscriber}, {hubs[0], subscriber}, {publisher, hubs[0]}, {observer, subscriber}} {
			for offset := -400 * time.Millisecond; offset <= 400*time.Millisecond; offset += 100 * time.Millisecond {
				topic := fmt.Sprintf("race%d%v", i, offset)
				var first sync.WaitGroup
				first.Go(func() {
					time.Sleep(offset)
					w.publish(pair[0], topic, "first")
				})
				time.Sleep(-offset)
				in := w.subscribe(pair[1], topic)
				w.handledBy(pair[0], topic, pair[1].Name())
				first.Wait()
				in.Close()
			}
		}
	})
}

func (w *world) pairWithoutCommonHome(leaves []*node) (a, b *node) {
	for _, a := range leaves {
		for _, b := range leaves {
			if !slices.ContainsFunc(a.Cluster.Reach().Homes, func(home string) bool { return slices.Contains(b.Cluster.Reach().Homes, home) }) {
				return a, b
			}
		}
	}
	w.t.Fatal("all leaves share a home")
	return nil, nil
}

func TestPublishingLeafFollowsMatchingChanges(t *testing.T) {
	testwait.LongOnly(t)
	simulate(t, func(t *testing.T, w *world) {
		w.members(3)
		devices := w.subscribers(3)
		publisher, a, b := devices[0], devices[1], devices[2]
		w.publish(publisher, "state", "kept", pubsub.Keep)
		first := w.subscribe(a, "state")
		w.receives(first, "[kept]")
		w.receives(w.subscribe(a, "state"), "[kept]")

		// The publisher caches these patterns, and is not notified when one is removed and another added.
		removed := w.subscribe(a, "removed")
		w.subscribe(a, "state")
		removed.Close()
		w.subscribe(a, "added")
		w.handledBy(publisher, "added", "dev-1")
		w.subscribe(a, "state")
		removed = w.subscribe(a, "removed")
		w.subscribe(a, "state")
		removed.Close()
		time.Sleep(time.Second)
		if _, err := publisher.Topics.Publish(t.Context(), "removed", nil, pubsub.RequireSubscribers); !errors.Is(err, pubsub.ErrNoSubscribers) {
			t.Errorf("publish to a removed subscription returned %v, want ErrNoSubscribers", err)
		}

		member := w.subscribe(a, "jobs.*", pubsub.Group("workers"))
		w.handledBy(publisher, "jobs.1", "dev-1@workers")
		w.subscribe(b, "jobs.*", pubsub.Group("workers"))
		member.Close()
		time.Sleep(time.Hour) // the leaves stop tracking what they do not use
		w.handledBy(publisher, "jobs.1", "dev-2@workers")
		w.subscribe(b, "added")
		w.handledBy(publisher, "added", "dev-1", "dev-2")
	})
}

func TestManyUniqueTopicsAvoidARoundTripEach(t *testing.T) {
	testwait.LongOnly(t)
	simulate(t, func(t *testing.T, w *world) {
		hubs := w.members(3)
		devices := w.subscribers(40)
		orders := w.subscribe(hubs[1], "orders.*")
		var took time.Duration
		w.undisturbed("publishing orders", devices[1:], func() {
			took = timed(func() {
				for i := range 2000 {
					w.publish(devices[0], fmt.Sprint("orders.", i), "")
				}
			})
		})
		if orders.count() != 2000 || took > 100*leafTrip {
			t.Errorf("%d orders arrived and publishing took %v, want 2000 within 100 round trips", orders.count(), took)
		}
		late := w.subscribe(devices[1], "orders.5000")
		w.publish(devices[0], "orders.5000", "late")
		w.receives(late, "[late]")

		// Topics with different subscribers are not merged.
		w.undisturbed("configuring other devices", devices[39:], func() {
			for _, n := range devices[:39] {
				w.handledBy(hubs[0], "config."+n.Name(), n.Name())
			}
		})

		// A subscriber's patterns are merged too.
		for i := range 1000 {
			w.listen(devices[2], fmt.Sprintf("things.%d.state", i))
		}
		must(t, w.known(w.listen(devices[2], "things.last.state"), time.Minute))
		w.handledBy(devices[3], "things.7.state", "dev-2")
		w.handledBy(devices[3], "config.dev-2", "dev-2")
	})
}

func TestFirstMessageWaitsForAnOverloadedCollector(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		collector := w.members(3)[0]
		sensor := w.subscribers(1)[0]
		in := w.subscribe(collector, "readings")
		endpoint, err := collector.Cluster.Lookup(collector.Name(), unicast.ServiceRep)
		must(t, err)
		must(t, collector.Cluster.Advertise(unicast.ServiceRep, ":9")) // the node stays alive but accepts no connections
		time.Sleep(5 * time.Second)
		if r := w.publish(sensor, "readings", "first"); !slices.Contains(r.Lacking, collector.Name()) {
			t.Fatalf("the receipt is %+v, want the collector lacking", r)
		}
		time.Sleep(2 * time.Minute)
		must(t, collector.Cluster.Advertise(unicast.ServiceRep, endpoint.URL))
		w.receives(in, "[first]")
	})
}

func TestPublishersOfALargeFleetConfirmANewCollectorUnasked(t *testing.T) {
	testwait.LongOnly(t)
	simulate(t, func(t *testing.T, w *world) {
		const publishers = 280
		collector := w.members(1)[0]
		var sensors []*node
		for i := range publishers {
			sensors = append(sensors, w.leaf(fmt.Sprint("dev-", i), device))
			w.publish(sensors[i], "readings", "before")
		}
		time.Sleep(time.Minute) // until the home has announced the size of the fleet
		in := w.listen(collector, "readings")
		// Notifying them all takes more than two seconds.
		if took := timed(func() { must(t, w.known(in, time.Minute)) }); took > time.Second {
			t.Errorf("Known took %v, want at most 1s", took)
		}
		w.publish(sensors[publishers-1], "readings", "after")
		w.receives(in, "[after]")
	})
}

func TestSilentHomeMakesAnswersPartial(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		w.members(3)
		devices := w.subscribers(2)
		w.handledBy(devices[0], "config.dev-1", "dev-1")
		in := w.subscribe(devices[1], "news")
		silent := w.named(devices[0].Cluster.Reach().Homes[0])
		silent.process.Kill()
		w.cut(silent)

		if r := w.publish(devices[0], "config.dev-1", ""); !r.Complete() {
			t.Errorf("got %+v for a topic that was published before, want a complete receipt", r)
		}
		later := w.listen(devices[1], "later")
		if err := w.known(later, time.Second); err == nil || !strings.Contains(err.Error(), silent.Name()) {
			t.Errorf("Known: %v, want it to wait for %s", err, silent.Name())
		}
		if r := w.publish(devices[0], "news", "first"); !slices.Contains(r.Lacking, silent.Name()) {
			t.Errorf("a new topic: %+v, want %s lacking", r, silent.Name())
		}
		if took := timed(func() { w.publish(devices[0], "news", "second") }); took > 0 {
			t.Errorf("the second message waited for %v", took)
		}
		must(t, w.known(later, time.Minute))
		w.receives(in, "[first second]")
		w.until("the receipt is complete", func() bool { return w.publish(devices[0], "other", "").Complete() })
		w.handledBy(devices[0], "later", "dev-1")
	})
}

func TestDeclarationsOutliveRestartOfAllHomes(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		hub := w.member("hub0")
		devices := w.subscribers(3)
		w.handledBy(devices[0], "config.dev-1", "dev-1")
		w.publish(devices[0], "news", "")
		hub.process.Kill()
		hosts := w.hosts
		w.hosts = 0 // reuse the address
		w.dir = t.TempDir()
		restarted := w.member("hub0", func(cfg *parley.Config) { cfg.Seeds = nil })
		w.hosts = hosts
		w.until("the leaves are back", func() bool { return restarted.Cluster.Reach().Guests == len(devices) })
		time.Sleep(5 * time.Second)
		w.subscribe(devices[2], "news")
		w.handledBy(devices[0], "news", "dev-2")
		w.handledBy(devices[0], "config.dev-1", "dev-1")
		w.handledBy(restarted, "config.dev-2", "dev-2")
	})
}

func TestSleepingLeavesMissNothingSilently(t *testing.T) {
	testwait.LongOnly(t)
	simulate(t, func(t *testing.T, w *world) {
		hubs := w.members(3)
		devices := w.subscribers(3)
		sleeper, publisher := devices[0], devices[1]
		in := w.subscribe(sleeper, "alarms.*")
		w.publish(sleeper, "readings", "")
		wake := w.cut(sleeper)
		w.until("the sleeper has failed", func() bool { return list(hubs, devices[:1], cluster.Failed) })

		for _, n := range []*node{publisher, hubs[0]} {
			if r := w.publish(n, "alarms.fire", "lost"); !slices.Equal(r.Down, []string{"dev-0"}) || !r.Complete() {
				t.Errorf("%s: %+v, want dev-0 down", n.Name(), r)
			}
		}
		if r := w.publish(hubs[1], "config.dev-2", ""); r.Down != nil {
			t.Errorf("got %+v for an unrelated topic, want no subscriber down", r)
		}
		readings := w.subscribe(devices[2], "readings")
		time.Sleep(time.Hour)
		wake()
		w.receives(in, "[] missed 2")
		w.publish(sleeper, "readings", "awake")
		w.receives(readings, "[awake]")
	})
}

func TestTopicsAtSiteWithoutUplink(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		hubs := w.members(3)
		w.office = w.net.AddSite(netip.MustParseAddr("203.0.113.1"), simnet.NATDrops)
		devices := w.subscribers(2)
		sensor, panel := devices[0], devices[1]
		w.subscribe(panel, "temperature")
		w.handledBy(sensor, "temperature", "dev-1")
		local, remote := w.subscribe(panel, "smoke"), w.subscribe(hubs[0], "smoke")
		overflow := w.subscribe(hubs[0], "flood")

		w.office.SetUplink(simnet.Fault{Cut: true})
		for range 90 {
			time.Sleep(time.Second)
			w.publish(sensor, "temperature", "")
		}
		w.handledBy(sensor, "temperature", "dev-1")

		// Publisher and subscriber both report that they cannot reach the homes, but local delivery still works.
		second := w.listen(panel, "temperature")
		if err := w.known(second, 5*time.Second); err == nil || !strings.Contains(err.Error(), "hub") {
			t.Errorf("Known: %v, want it to wait for the homes", err)
		}
		if r := w.publish(sensor, "smoke", "smoke"); !slices.Equal(r.Lacking, homesAccordingTo(hubs[0], sensor)) {
			t.Errorf("a new topic: %+v, want the homes lacking", r)
		}
		w.receives(local, "[smoke]")
		w.office.SetUplink(simnet.Fault{})
		w.receives(remote, "[smoke]")
		must(t, w.known(second, time.Minute))

		// Messages are held for a limited time, and then counted as missed.
		w.office.SetUplink(simnet.Fault{Cut: true})
		time.Sleep(90 * time.Second)
		w.publish(sensor, "flood", "1")
		time.Sleep(time.Minute)
		w.publish(sensor, "flood", "2")
		w.office.SetUplink(simnet.Fault{})
		w.receives(overflow, "[] missed 2")
		w.receives(local, "[smoke]")
	})
}

func homesAccordingTo(viewer, leaf *node) []string {
	m, _ := viewer.Cluster.Member(leaf.Name())
	return m.Homes
}

func TestCensusOfLeafCoversTheFleet(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		w.members(3)
		devices := w.subscribers(4)
		for _, n := range []*node{devices[0], w.start("cli", false, command)} {
			var patterns []string
			for _, e := range friend.Of(n.Topics).Census(t.Context(), "") {
				must(t, e.Err)
				patterns = append(patterns, e.Pattern)
			}
			if fmt.Sprint(patterns) != "[config.dev-0 config.dev-1 config.dev-2 config.dev-3]" {
				t.Errorf("%s lists %v, want the patterns of all four leaves", n.Name(), patterns)
			}
		}
	})
}

func TestForgottenLeafIsNotWaitedFor(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		hub := w.member("hub0")
		devices := w.subscribers(2)
		w.publish(devices[0], "readings", "")
		devices[0].process.Kill()
		w.until("the leaf has failed", func() bool { return list([]*node{hub}, devices[:1], cluster.Failed) })
		_, err := hub.Cluster.Forget("dev-0")
		must(t, err)
		if r := w.publish(devices[1], "config.dev-0", ""); !r.Complete() || r.Down != nil {
			t.Errorf("got %+v, want a complete receipt with no subscriber down", r)
		}
		must(t, w.known(w.listen(devices[1], "readings"), time.Second))
	})
}

func TestIdleTopicsAreEvictedForNewOnes(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		w.member("hub0")
		devices := w.subscribers(2)
		publisher := devices[0]
		w.publish(publisher, "state", "kept", pubsub.Keep)
		w.undisturbed("publishing on other topics", devices[1:], func() {
			for i := range 60 {
				w.publish(publisher, fmt.Sprint("config.dev-", 100+i), "")
				if i == 29 {
					time.Sleep(11 * time.Minute)
				}
			}
		})
		w.receives(w.subscribe(devices[1], "state"), "[kept]")
		w.subscribe(devices[1], "config.dev-100")
		w.handledBy(publisher, "config.dev-100", "dev-1")
	})
}
