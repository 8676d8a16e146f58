//go:build integration

package leaves

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/broadcast"
	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/protocol"
	"github.com/parley-mesh/parley/internal/testutil/simnet"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/internal/wiring"
	"github.com/parley-mesh/parley/unicast"
)

// recordBroadcasts adds broadcasts to the messages that node.has reports.
func (w *world) recordBroadcasts(cfg *parley.Config) {
	cfg.BroadcastHandler = broadcast.HandlerFunc(func(ctx context.Context, m broadcast.Message) error {
		_, err := cfg.Handler.Handle(ctx, unicast.Message{Topic: m.Topic, Body: m.Body})
		return err
	})
}

func TestObserverReportsThatNoMemberListedTheNodesThatAreDown(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		hub := w.member("hub", w.recordBroadcasts)
		w.leaf("device", w.recordBroadcasts, func(cfg *parley.Config) { cfg.Cluster.Tags = map[string]string{"role": "till"} })
		observer := w.member("command", asObserver)
		complete := func() error {
			_, err := observer.Broadcast.To(t.Context(), "@role=till", "prices", nil)
			return err
		}
		must(t, complete())

		// The device would still answer, but a leaf's list may be partial.
		must(t, friend.Of(hub.Mail).Reserve(protocol.TopicBroadcastDown, nil))
		must(t, friend.Of(hub.Mail).Reserve(protocol.TopicBroadcastDown, func(ctx context.Context, _ string, _ []byte) ([]byte, error) {
			<-ctx.Done()
			return nil, ctx.Err()
		}))
		err := complete()
		if !errors.Is(err, wiring.ErrPartialView) || !strings.Contains(err.Error(), "is incomplete: @role=till: ") {
			t.Errorf("with a hung member: got %v, want ErrPartialView", err)
		}

		must(t, friend.Of(hub.Mail).Reserve(protocol.TopicBroadcastDown, nil)) // the member no longer answers this query
		must(t, complete())
	})
}

func TestLookupDuringAStartWaitsForTheFirstHome(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		w.member("hub")
		w.leaf("device")
		leaf := w.prepare("leaf", true, func(cfg *parley.Config) { cfg.Cluster.Leaf = cluster.LeafAlways })
		sent := make(chan error)
		go func() {
			time.Sleep(time.Millisecond) // until Join has begun
			sent <- leaf.Mail.Send(t.Context(), "device", "early", nil)
		}()
		if took := timed(func() { must(t, leaf.Join(t.Context())) }); took > time.Second {
			t.Errorf("the join took %v, want at most 1s", took)
		}
		must(t, <-sent)
	})
}

func TestObserverThatReachesNoHomeHasAPartialView(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		till := func(cfg *parley.Config) { cfg.Cluster.Tags = map[string]string{"role": "till"} }
		home := w.member("home", w.recordBroadcasts)
		w.leaf("device", w.recordBroadcasts, till)
		server := w.member("server", w.recordBroadcasts, till, func(cfg *parley.Config) { cfg.Cluster.MaxLeaves = -1 })
		observer := w.prepare("command", false, asObserver, func(cfg *parley.Config) { cfg.Seeds = []string{server.Addr()} })
		home.process.Kill() // the server still lists it and its leaf as alive
		must(t, observer.Join(t.Context()))
		r, err := observer.Broadcast.To(t.Context(), "@role=till", "prices", nil)
		if !w.named("device").has("prices ") && !errors.Is(err, wiring.ErrPartialView) {
			t.Errorf("the device was neither reached nor reported: %+v", r)
		}
		if err := friend.Of(observer.Cluster).AwaitTracked(t.Context(), "*"); !errors.Is(err, wiring.ErrPartialView) {
			t.Errorf("AwaitTracked returned %v, want ErrPartialView", err)
		}
	})
}

func TestObserverWithoutHomesListsTheMembersThatAreDown(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		members := w.members(3)
		members[1].process.Kill()
		must(t, members[2].Shutdown(t.Context()))
		time.Sleep(10 * time.Minute)
		for _, target := range []string{"*", "hub1"} {
			observer := w.member("command", asObserver)
			tracker := friend.Of(observer.Cluster)
			must(t, tracker.AwaitTracked(t.Context(), "hub0"))
			if _, isListed := observer.Cluster.Member("hub1"); isListed {
				t.Error("the lookup of a live member has fetched the nodes that are down")
			}
			must(t, tracker.AwaitTracked(t.Context(), target))
			for _, name := range []string{"hub1", "hub2"} {
				got, _ := observer.Cluster.Member(name)
				want, _ := members[0].Cluster.Member(name)
				if got.Status != want.Status || got.Since.Sub(want.Since).Abs() > time.Second {
					t.Errorf("after a lookup of %s, %s is %q since %v, want %q since %v", target, name, got.Status, got.Since, want.Status, want.Since)
				}
			}
		}
	})
}

// A server whose peers have all expired remembers member addresses but no records, just like a former leaf.
func TestLastServerIsNotMistakenForALeafAfterARestart(t *testing.T) {
	testwait.LongOnly(t)
	dir := t.TempDir()
	simulate(t, func(t *testing.T, w *world) {
		withData := func(cfg *parley.Config) { cfg.DataDir, cfg.Seeds = dir, nil }
		server := w.member("server", withData)
		retired := w.member("retired")
		time.Sleep(time.Minute)
		must(t, retired.Shutdown(t.Context()))
		retired.process.Kill()
		time.Sleep(cluster.FailedRetention + time.Hour)
		for range 2 {
			must(t, server.Shutdown(t.Context()))
			server.process.Kill()
			server = w.member("server", withData)
			time.Sleep(time.Minute)
			if _, err := server.Cluster.Lookup("nobody", unicast.ServiceRep); !errors.Is(err, cluster.ErrUnknownNode) {
				t.Fatalf("got %v, want an unknown node", err)
			}
		}
	})
}

func TestFormerLeafKeepsItsPartialViewAcrossOfflineRestarts(t *testing.T) {
	dir := t.TempDir()
	simulate(t, func(t *testing.T, w *world) {
		withData := func(cfg *parley.Config) { cfg.DataDir = dir }
		w.member("hub")
		device := w.leaf("device", withData)
		time.Sleep(time.Minute)
		device.process.Kill()
		for _, isOffline := range []bool{true, true, false, true} {
			_ = device.Close()
			heal := w.net.Add(simnet.Fault{Hits: anyFar, Cut: isOffline})
			device = w.start("device", true, withData)
			time.Sleep(time.Minute)
			if got := friend.Of(device.Cluster).IsCutOff(); got != isOffline {
				t.Fatalf("cut off: %t, want %t", got, isOffline)
			}
			device.process.Kill()
			heal()
		}
	})
}

func TestObserverThatReachesSomeHomes(t *testing.T) {
	testwait.LongOnly(t)
	for _, lost := range []int{1, 2} {
		simulate(t, func(t *testing.T, w *world) {
			till := func(cfg *parley.Config) { cfg.Cluster.Tags = map[string]string{"role": "till"} }
			for i := range 4 {
				w.member(fmt.Sprint("hub", i), w.recordBroadcasts)
			}
			for i := range 8 {
				w.leaf(fmt.Sprint("other", i)) // so that every member is a home
			}
			device := w.leaf("device", w.recordBroadcasts, till)
			server := w.member("server", w.recordBroadcasts, till, func(cfg *parley.Config) { cfg.Cluster.MaxLeaves = -1 })
			time.Sleep(time.Minute)
			observer := w.prepare("command", false, asObserver, func(cfg *parley.Config) { cfg.Seeds = []string{server.Addr()} })
			listed, _ := server.Cluster.Member("device")
			for _, name := range listed.Homes[:lost] {
				w.net.Add(simnet.Fault{Cut: true, Hits: func(a, b netip.Addr) bool {
					home := w.named(name).first
					return a == home && b == observer.first || a == observer.first && b == home
				}})
			}
			must(t, observer.Join(t.Context()))
			_, broadcastErr := observer.Broadcast.To(t.Context(), "@role=till", "prices", nil)
			sendErr := observer.Mail.Send(t.Context(), "device", "hello", nil)
			for _, err := range []error{broadcastErr, sendErr} {
				if lost == 1 && (err != nil || !device.has("prices ")) || lost == 2 && !errors.Is(err, wiring.ErrPartialView) {
					t.Errorf("with %d of the device's 2 homes unreachable: got %v, want success for 1 and ErrPartialView for 2", lost, err)
				}
			}
			if err := observer.Mail.Send(t.Context(), "nobody", "hello", nil); !errors.Is(err, cluster.ErrUnknownNode) {
				t.Errorf("got %v, want an unknown node", err)
			}

			must(t, device.Shutdown(t.Context()))
			time.Sleep(time.Second)
			_, err := observer.Cluster.GroupMembers("@role=till")
			must(t, err)
		})
	}
}

func TestObserverDoesNotCallANodeUnknownIfNoMemberListsThoseThatAreDown(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		w.members(2)[1].process.Kill()
		time.Sleep(10 * time.Minute)
		observer := w.member("command", asObserver)
		send := func(to string, want error) {
			t.Helper()
			ctx, cancel := context.WithTimeout(t.Context(), time.Second)
			defer cancel()
			_ = friend.Of(observer.Cluster).AwaitTracked(ctx, to)
			if err := observer.Mail.Send(ctx, to, "hello", nil); !errors.Is(err, want) {
				t.Errorf("got %v, want %v", err, want)
			}
		}
		heal := w.cut(observer)
		send("hub1", wiring.ErrPartialView)
		heal()
		send("hub1", cluster.ErrFailed)
		send("nobody", cluster.ErrUnknownNode)
	})
}
