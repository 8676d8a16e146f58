//go:build integration

package broadcast

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/broadcast"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/parleytest"
)

// longOutage outlasts the time for which nodes keep a message.
const longOutage = 150 * time.Second

func TestAbsentNodeCatchesUpOrCountsWhatItMissed(t *testing.T) {
	senderFates := map[string]func(*world){
		"is quiet": func(*world) {},
		"stops":    func(w *world) { w.Stop("node0") },
		"crashes":  func(w *world) { w.Kill("node0") },
	}
	for _, absent := range []string{"node2", "leaf"} {
		for fate, end := range senderFates {
			for outage, want := range map[time.Duration]int{10 * time.Second: 0, longOutage: 200} {
				t.Run(fmt.Sprint(absent, " for ", outage, ", sender ", fate), func(t *testing.T) {
					simulate(t, func(t *testing.T, w *world) {
						nodes := append(w.members(3), w.leaf("leaf"))
						w.Cut(absent)
						w.offer(100, 2*time.Second, nodes[0])
						end(w)
						time.Sleep(outage)
						w.Heal()
						w.Converge()
						time.Sleep(15 * time.Second)
						if missing := w.wantCounted(nodes[1:]...); missing != want {
							t.Errorf("%d messages are missing, want %d", missing, want)
						}
					})
				})
			}
		}
	}
}

func TestLeafLearnsWhatItsHomeMissed(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		nodes := w.members(1)
		nodes = append(nodes, w.leaf("leaf"), w.start("sender", takesNoLeaves))
		w.Converge()
		w.Cut("sender")
		w.burst(nodes[2], 10)
		time.Sleep(longOutage)
		w.Heal()
		time.Sleep(time.Minute)
		if missing := w.wantCounted(nodes...); missing != 20 {
			t.Errorf("%d messages are missing, want 10 at the home and 10 at the leaf", missing)
		}
	})
}

func TestMembersCountWhatExpiredOnAnOfflineLeaf(t *testing.T) {
	for _, c := range []struct{ before, after int }{{0, 0}, {1, 0}, {0, 1}} {
		t.Run(fmt.Sprintf("%+v", c), func(t *testing.T) {
			simulate(t, func(t *testing.T, w *world) {
				nodes := w.members(3)
				leaf := w.leaf("leaf")
				w.burst(leaf, c.before)
				time.Sleep(time.Second)
				w.Cut("leaf")
				w.burst(leaf, 50)
				time.Sleep(longOutage)
				w.Heal()
				w.Converge()
				w.burst(leaf, c.after)
				time.Sleep(time.Minute)
				if missing := w.wantCounted(nodes...); missing != 3*50 {
					t.Errorf("%d deliveries are missing, want 150", missing)
				}
			})
		})
	}
}

func TestSlowLeafCountsWhatItMissed(t *testing.T) {
	testwait.LongOnly(t)
	simulate(t, func(t *testing.T, w *world) {
		nodes := append(w.members(2), w.leaf("leaf"))
		for _, home := range nodes[:2] {
			w.SetLink(home.Name(), "leaf", parleytest.Link{Rate: 500e3, Buffer: 20 * ms})
		}
		w.offer(5000, 8*time.Second, nodes[0])
		time.Sleep(5 * time.Minute)
		if w.wantCounted(nodes...) == 0 {
			t.Error("no message is missing")
		}
	})
}

func TestSlowHandlerIsToldWhatItMissed(t *testing.T) {
	testwait.LongOnly(t)
	simulate(t, func(t *testing.T, w *world) {
		slow := w.start("slow", func(cfg *parley.Config) {
			record := cfg.BroadcastHandler
			cfg.BroadcastHandler = broadcast.HandlerFunc(func(ctx context.Context, m broadcast.Message) error {
				time.Sleep(ms)
				return record.HandleBroadcast(ctx, m)
			})
		})
		w.offer(5000, 6*time.Second, w.members(1)[0])
		time.Sleep(time.Minute)
		if w.wantCounted(slow) == 0 {
			t.Error("no message is missing")
		}
	})
}

// A rolling restart must not look like a loss, although the new nodes learn of many earlier messages.
func TestNodesThatStartUnderTrafficMissNothing(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		nodes := w.members(2)
		w.burst(nodes[1], 100)
		time.Sleep(longOutage)
		var late []*parley.Node
		for i := range 3 {
			w.offer(100, 2*time.Second, nodes[0])
			late = append(late, w.start(fmt.Sprint("late", i)), w.leaf(fmt.Sprint("leaf", i)))
		}
		w.offer(100, 2*time.Second, nodes...)
		time.Sleep(time.Minute)
		for _, n := range late {
			if s := n.Broadcast.Stats(); s.Dropped > 0 || s.GossipReceived < 200 {
				t.Errorf("%s: got %+v, want the later messages and no loss", n.Name(), s)
			}
		}
	})
}

func TestNodesAgreeAndFallSilentAfterTraffic(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		nodes := append(w.members(5), w.leaf("leaf"))
		idleBytes := func() int {
			time.Sleep(time.Minute)
			before := w.Traffic()
			time.Sleep(2 * time.Minute)
			return w.Traffic() - before
		}
		before := idleBytes()
		w.offer(500, 2*time.Second, nodes...)
		if after := idleBytes(); after > before*105/100 {
			t.Errorf("idle traffic rose from %d to %d bytes", before, after)
		}
	})
}

// For every node that keeps running, the messages that it received and those that it counted add up to those sent.
func TestReceivedPlusCountedEqualsSent(t *testing.T) {
	random := testwait.Rand("broadcast accounting")
	simulate(t, func(t *testing.T, w *world) {
		stable := append(w.members(5), w.leaf("leaf0"), w.leaf("leaf1"))
		anyNode := func() string { return stable[random.IntN(len(stable))].Name() }
		for round := range testwait.Count(testwait.Size(6, 40)) {
			visitor := fmt.Sprint("visitor", round)
			var sender *parley.Node
			if random.IntN(2) == 0 {
				sender = w.leaf(visitor)
			} else {
				sender = w.start(visitor)
				w.Converge()
			}
			switch a, b := anyNode(), anyNode(); random.IntN(5) {
			case 0:
				w.Cut(a)
			case 1:
				w.Cut(stable[random.IntN(2)].Name(), stable[2+random.IntN(5)].Name())
			case 2:
				w.SetLinks(parleytest.Link{Loss: 0.1, RoundTrip: time.Duration(random.IntN(100)) * ms})
			default:
				if a != b {
					w.CutLink(a, b)
				}
			}
			w.burst(sender, random.IntN(300))
			w.offer(1+random.IntN(100), time.Duration(1+random.IntN(5))*time.Second, append([]*parley.Node{sender}, stable...)...)
			time.Sleep(20 * time.Second) // no node can count a message that never left its sender
			if random.IntN(2) == 0 {
				w.Kill(visitor)
			} else {
				w.Stop(visitor)
			}
			if round%2 == 0 {
				time.Sleep(longOutage)
			}
			w.Heal()
			w.SetLinks(parleytest.Link{})
			w.Converge()
		}
		time.Sleep(time.Minute)
		t.Logf("%d messages were sent, and %d deliveries missed", len(w.sent)-w.refused, w.wantCounted(stable...))
	})
}
