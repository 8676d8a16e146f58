//go:build integration

package broadcast

import (
	"context"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/broadcast"
	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/parleytest"
)

func TestThreeNodesCarryThousandsPerSecond(t *testing.T) {
	for _, isSecured := range []bool{true, false} {
		t.Run(fmt.Sprint("secured=", isSecured), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				w := newWorld(t, isSecured)
				nodes := w.members(3)
				w.offer(5000, 2*time.Second, nodes[0])
				w.wantNoRefusal()
				w.wantDelivered(20*ms, names(nodes...)...)
			})
		})
	}
}

func TestEveryMemberGetsEveryMessage(t *testing.T) {
	testwait.LongOnly(t)
	length := testwait.Size(2*time.Second, 20*time.Second)
	workloads := map[string]func(*world, []*parley.Node){
		"one sender":  func(w *world, nodes []*parley.Node) { w.offer(100, length, nodes[0]) },
		"all senders": func(w *world, nodes []*parley.Node) { w.offer(100, length, nodes...) },
		"burst":       func(w *world, nodes []*parley.Node) { w.burst(nodes[0], 1000) },
	}
	for name, workload := range workloads {
		for loss, limit := range map[float64]time.Duration{0: 50 * ms, 0.05: 5 * time.Second} {
			t.Run(fmt.Sprint(name, ", loss ", loss), func(t *testing.T) {
				simulate(t, func(t *testing.T, w *world) {
					nodes := w.members(testwait.Size(10, 30))
					w.SetLinks(parleytest.Link{Loss: loss})
					before := w.Traffic()
					workload(w, nodes)
					w.wantNoRefusal()
					latencies := w.wantDelivered(limit, names(nodes...)...)
					bytes := (w.Traffic() - before) / len(latencies)
					t.Logf("median %v, slowest %v, %d bytes per delivery", latencies[len(latencies)/2], latencies[len(latencies)-1], bytes)
					if loss == 0 && bytes > 400 {
						t.Errorf("got %d bytes per delivery, want at most 400", bytes)
					}
				})
			})
		}
	}
}

// test/sim/scale does the same among 1,000 members.
func TestOverAHundredMembersCarryAHundredPerSecond(t *testing.T) {
	testwait.LongOnly(t)
	simulate(t, func(t *testing.T, w *world) {
		nodes := w.members(102)
		wantNoFailure := watchFailures(t, nodes)
		w.offer(100, 3*time.Second, nodes[0])
		w.wantNoRefusal()
		latencies := w.wantDelivered(50*ms, names(nodes...)...)
		t.Logf("%d deliveries, median %v, slowest %v", len(latencies), latencies[len(latencies)/2], latencies[len(latencies)-1])
		wantNoFailure()
	})
}

func TestLoneMessageLeavesImmediatelyAndCausesNoLastingTraffic(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		nodes := w.members(5)
		w.send(nodes[0])
		w.wantDelivered(ms, names(nodes...)...)
		time.Sleep(10 * time.Second)
		for _, n := range nodes {
			if s, mail := n.Broadcast.Stats(), n.Mail.Stats(); s.GossipRelayed+s.GossipDuplicates > 0 || len(mail.Peers) > 0 {
				t.Errorf("%s: got %+v and connections to %v, want one copy and no connection", n.Name(), s, mail.Peers)
			}
		}
	})
}

func TestExcessIsRefusedAndTheRestIsDelivered(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		nodes := w.members(3)
		w.offer(20_000, 500*ms, nodes[0])
		if w.refused == 0 || nodes[0].Cluster.Stats().GossipBusy != uint64(w.refused) {
			t.Errorf("%d messages were refused, and %d counted; want the same number above 0", w.refused, nodes[0].Cluster.Stats().GossipBusy)
		}
		w.wantDelivered(50*ms, names(nodes...)...)
	})
}

func TestSenderOnASlowLinkIsRefusedInsteadOfLosingMessages(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		nodes := w.members(3)
		w.SetLinks(parleytest.Link{Rate: 200e3, RoundTrip: 50 * ms, Buffer: 100 * ms})
		wantNoFailure := watchFailures(t, nodes)
		w.offer(400, 20*time.Second, nodes[0])
		if w.refused == 0 {
			t.Error("no message was refused")
		}
		w.wantDelivered(time.Minute, names(nodes...)...)
		wantNoFailure()
	})
}

func TestSlowLinkDelaysNoOtherMember(t *testing.T) {
	testwait.LongOnly(t)
	simulate(t, func(t *testing.T, w *world) {
		nodes := w.members(4)
		sender, slow := nodes[0], nodes[3]
		for _, n := range nodes[:3] {
			w.SetLink(n.Name(), slow.Name(), parleytest.Link{Rate: 200e3, Buffer: 100 * ms})
		}
		wantNoFailure := watchFailures(t, nodes)
		w.offer(2000, 10*time.Second, sender)
		w.wantNoRefusal()
		w.wantDelivered(20*ms, "node1", "node2")

		// The slow member falls behind by more than any node keeps, and counts what it missed.
		time.Sleep(3 * time.Minute)
		if w.wantCounted(nodes...) == 0 {
			t.Error("no message is missing")
		}
		wantNoFailure()
	})
}

func TestHungHandlerDelaysNoOtherMember(t *testing.T) {
	testwait.LongOnly(t)
	simulate(t, func(t *testing.T, w *world) {
		hung := w.start("hung", func(cfg *parley.Config) {
			cfg.BroadcastHandler = broadcast.HandlerFunc(func(ctx context.Context, _ broadcast.Message) error {
				<-ctx.Done()
				return nil
			})
		})
		nodes := w.members(2)
		w.offer(5000, 4*time.Second, nodes[0])
		w.wantNoRefusal()
		w.wantDelivered(20*ms, "node1")
		if s := hung.Broadcast.Stats(); s.Dropped == 0 || int(s.Dropped)+s.QueueMessages+1 != len(w.sent) {
			t.Errorf("got %+v, want each of %d messages queued or counted as dropped", s, len(w.sent))
		}
	})
}

func TestFloodDoesNotDelayMembershipChanges(t *testing.T) {
	testwait.LongOnly(t)
	simulate(t, func(t *testing.T, w *world) {
		nodes := w.members(4)
		leaf := w.leaf("leaf")
		for _, n := range nodes {
			w.SetLink(n.Name(), "leaf", parleytest.Link{Rate: 500e3, Buffer: 20 * ms})
		}
		all := append(nodes, leaf)
		wantNoFailure := watchFailures(t, all)
		done := make(chan struct{})
		go func() {
			defer close(done)
			w.offer(2000, 6*time.Second, nodes[:2]...)
		}()
		time.Sleep(4 * time.Second)
		must(t, nodes[0].Cluster.SetTags(map[string]string{"changed": "yes"}))
		time.Sleep(1500 * ms)
		for _, n := range all {
			if m, _ := n.Cluster.Member("node0"); m.Tags["changed"] != "yes" {
				t.Errorf("%s does not have the new tag", n.Name())
			}
		}
		<-done
		w.wantDelivered(20*ms, names(nodes...)...)
		wantNoFailure()
	})
}

// watchFailures returns a function that fails the test if any of the nodes has since listed a member as failed.
func watchFailures(t *testing.T, nodes []*parley.Node) (check func()) {
	ctx, cancel := context.WithCancel(t.Context())
	failures := make(chan string, len(nodes))
	for _, n := range nodes {
		events := n.Cluster.Events(ctx)
		go func() {
			for e := range events {
				if e.Type == cluster.EventFailed {
					failures <- fmt.Sprint(n.Name(), " listed ", e.Member.Name, " as failed")
					return
				}
			}
		}()
	}
	return func() {
		t.Helper()
		synctest.Wait()
		cancel()
		for len(failures) > 0 {
			t.Error(<-failures)
		}
	}
}
