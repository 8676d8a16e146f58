//go:build integration

package broadcast

import (
	"context"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/parleytest"
	"github.com/parley-mesh/parley/unicast"
)

func withoutRelays(cfg *parley.Config) { cfg.Mail.Relay = unicast.RelayOff }

func TestMessagesReachAMemberThatTheSenderCannotReach(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		nodes := w.members(5, withoutRelays)
		w.CutLink("node0", "node4")
		w.offer(2, 20*time.Second, nodes[0])
		w.wantDelivered(3*time.Second, names(nodes...)...)
		if latencies, _ := w.tally("node4"); latencies[len(latencies)/2] > time.Second {
			t.Errorf("got a median latency of %v, want at most a second", latencies[len(latencies)/2])
		}
	})
}

func TestRelayCarriesHeavyTrafficToAMemberThatTheSenderCannotReach(t *testing.T) {
	testwait.LongOnly(t)
	simulate(t, func(t *testing.T, w *world) {
		nodes := w.members(5)
		w.offer(500, time.Second, nodes[0]) // opens the connections
		w.CutLink("node0", "node4")
		w.offer(500, 15*time.Second, nodes[0])
		w.wantNoRefusal()
		w.wantDelivered(20*ms, "node1", "node2", "node3")
		w.wantDelivered(12*time.Second, "node4")
	})
}

func TestMessagesSpreadAfterTheirSenderCrashes(t *testing.T) {
	testwait.LongOnly(t)
	for name, count := range map[string]int{"one message": 1, "burst": 1000} {
		t.Run(name, func(t *testing.T) {
			simulate(t, func(t *testing.T, w *world) {
				nodes := w.members(6, withoutRelays)
				for _, n := range nodes[2:] {
					w.CutLink("node0", n.Name())
				}
				w.burst(nodes[0], count)
				w.wantDelivered(50*ms, "node1")
				w.Kill("node0")
				w.offer(200, 5*time.Second, nodes[2])
				w.wantDelivered(25*time.Second, names(nodes[1:]...)...)
			})
		})
	}
}

func TestMessagesSpreadAfterTheirSenderShutsDown(t *testing.T) {
	testwait.LongOnly(t)
	stops := map[string]func(*testing.T, *parley.Node){
		"Shutdown": func(t *testing.T, n *parley.Node) { must(t, n.Shutdown(t.Context())) },
		"Leave":    func(t *testing.T, n *parley.Node) { must(t, n.Cluster.Leave(t.Context())) },
		"Messenger first": func(t *testing.T, n *parley.Node) {
			must(t, n.Mail.Close())
			must(t, n.Cluster.Leave(t.Context()))
		},
		"Broadcaster first": func(t *testing.T, n *parley.Node) {
			must(t, n.Broadcast.Close())
			must(t, n.Cluster.Leave(t.Context()))
		},
	}
	for name, stop := range stops {
		t.Run(name, func(t *testing.T) {
			simulate(t, func(t *testing.T, w *world) {
				nodes := w.members(4)
				w.burst(nodes[0], 1000)
				stop(t, nodes[0])
				w.wantDelivered(200*ms, names(nodes[1:]...)...)
			})
		})
	}
}

func TestUnreachableMemberDelaysShutdownOnlyBriefly(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		nodes := w.members(4, withoutRelays)
		w.CutLink("node0", "node3")
		w.burst(nodes[0], 1000)
		ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
		defer cancel()
		must(t, nodes[0].Shutdown(ctx))
		w.wantDelivered(15*time.Second, names(nodes[1:]...)...)
	})
}

func TestShutdownDoesNotWaitForLaterMessages(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		nodes := w.members(3, func(cfg *parley.Config) { cfg.BroadcastHandler = nil })
		w.SetLinks(parleytest.Link{RoundTrip: 20 * ms})
		var sending sync.WaitGroup
		defer sending.Wait()
		sending.Go(func() {
			for i := 0; i < 2000 && nodes[0].Broadcast.BestEffort("news", nil) == nil; i++ {
				time.Sleep(10 * ms)
			}
		})
		time.Sleep(time.Second)
		start := time.Now()
		must(t, nodes[0].Shutdown(t.Context()))
		if took := time.Since(start); took > time.Second {
			t.Errorf("Shutdown took %v, want at most a second", took)
		}
	})
}

func TestHomeForwardsItsQueueBeforeItLeaves(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		home := w.members(1)[0]
		w.leaf("leaf")
		w.SetLinks(parleytest.Link{RoundTrip: 50 * ms})
		w.burst(home, 1000)
		must(t, home.Shutdown(t.Context()))
		w.wantDelivered(2*time.Second, "leaf")
	})
}

func TestCutOffSenderReportsItsLostMessagesAtShutdown(t *testing.T) {
	for name, isolation := range map[string]time.Duration{"members seem alive": 0, "members have failed": 30 * time.Second} {
		t.Run(name, func(t *testing.T) {
			simulate(t, func(t *testing.T, w *world) {
				nodes := w.members(3)
				w.Cut("node0")
				w.burst(nodes[0], 10)
				time.Sleep(isolation)
				must(t, nodes[0].Shutdown(t.Context()))
				if got := nodes[0].Cluster.Stats().GossipDropped; got != 10 || len(w.warnings("they may be lost")) != 1 {
					t.Errorf("got %d dropped messages and the warnings %q, want 10 and one warning about them", got, w.warnings(""))
				}
			})
		})
	}
}

func TestMemberCatchesUpOnTheEndOfALongPartition(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		nodes := w.members(3)
		w.Cut("node2")
		w.burst(nodes[0], 7) // these expire
		time.Sleep(150 * time.Second)
		w.offer(50, 20*time.Second, nodes[0])
		w.Heal()
		time.Sleep(time.Minute)
		if missing := w.wantCounted(nodes...); missing != 7 {
			t.Errorf("%d messages are missing, want 7", missing)
		}
	})
}

func TestBacklogIsAcceptedAfterAFloodFromAnotherSender(t *testing.T) {
	testwait.LongOnly(t)
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, false)
		nodes := w.members(3, withoutRelays)
		w.CutLink("node0", "node2")
		w.burst(nodes[0], 1000)
		time.Sleep(3 * time.Second)
		for range 34 {
			w.burst(nodes[1], 2000)
			time.Sleep(400 * ms)
		}
		w.Heal()
		w.wantDelivered(time.Minute, "node2")
	})
}

func TestMemberCatchesUpAfterAPartition(t *testing.T) {
	testwait.LongOnly(t)
	simulate(t, func(t *testing.T, w *world) {
		nodes := w.members(4)
		w.Cut("node3")
		w.offer(100, 30*time.Second, nodes[0], nodes[1])
		w.wantNoRefusal()
		w.Heal()
		w.wantDelivered(time.Minute, names(nodes...)...)
	})
}

func TestNewMemberGetsOnlyLaterMessages(t *testing.T) {
	testwait.LongOnly(t)
	simulate(t, func(t *testing.T, w *world) {
		nodes := w.members(3)
		w.burst(nodes[0], 500)
		time.Sleep(10 * ms)
		w.Kill("node0")
		w.start("late")
		w.offer(100, 20*time.Second, nodes[1])
		time.Sleep(time.Minute)
		if told := w.laggedAt("late"); told > 0 {
			t.Errorf("the new member was told that it missed %d messages", told)
		}
		if latencies, missing := w.tally("late"); len(latencies) != 2000 || missing != 500 {
			t.Errorf("got %d messages and lacks %d, want the 2000 later ones and none of the 500 earlier ones", len(latencies), missing)
		}
	})
}

// Members that stay up receive every message from senders that stay up, and no node receives a duplicate.
func TestRandomFaultsLoseNothing(t *testing.T) {
	testwait.LongOnly(t)
	random := testwait.Rand("broadcast faults")
	simulate(t, func(t *testing.T, w *world) {
		nodes := w.members(8)
		stable, restarting := nodes[:6], names(nodes[6:]...)
		for range testwait.Count(testwait.Size(8, 40)) {
			pair := random.Perm(len(stable))
			a, b := stable[pair[0]].Name(), stable[pair[1]].Name()
			victim := restarting[random.IntN(len(restarting))]
			switch random.IntN(5) {
			case 0:
				w.CutLink(a, b)
			case 1:
				w.Cut(a)
			case 2:
				w.SetLinks(parleytest.Link{Loss: 0.1, RoundTrip: time.Duration(random.IntN(100)) * ms})
			case 3:
				w.Kill(victim)
				w.start(victim)
			case 4:
				w.Stop(victim)
				w.start(victim)
			}
			w.burst(stable[pair[0]], random.IntN(300))
			w.offer(1+random.IntN(100), time.Duration(1+random.IntN(10))*time.Second, stable...)
			w.Heal()
			w.SetLinks(parleytest.Link{})
			w.Converge()
		}
		w.wantDelivered(time.Minute, names(stable...)...)
	})
}
