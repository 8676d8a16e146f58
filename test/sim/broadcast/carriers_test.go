//go:build integration

package broadcast

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/broadcast"
	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/parleytest"
)

func TestLeafSendsAThousandPerSecondThroughOneMember(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		nodes := append(w.members(3), w.leaf("other"), w.leaf("leaf"))
		w.offer(1000, 2*time.Second, nodes[4])
		w.wantNoRefusal()
		w.wantDelivered(20*ms, names(nodes...)...)
		var carried []uint64
		for _, n := range nodes {
			carried = append(carried, n.Broadcast.Stats().GossipRelayed)
		}
		if slices.Sort(carried); !slices.Equal(carried, []uint64{0, 0, 0, 0, 2000}) {
			t.Errorf("the nodes carried %v messages, want one carrier for all", carried)
		}
	})
}

func TestLeafReplacesItsCarrier(t *testing.T) {
	faults := map[string]func(*world, string){
		"crash":             func(w *world, name string) { w.Kill(name) },
		"stop":              func(w *world, name string) { w.Stop(name) },
		"cut off":           func(w *world, name string) { w.Cut(name) },
		"only the leaf has": func(w *world, name string) { w.Cut(name, "leaf"); time.AfterFunc(3*time.Second, w.Heal) },
	}
	for name, fault := range faults {
		t.Run(name, func(t *testing.T) {
			simulate(t, func(t *testing.T, w *world) {
				nodes := w.members(4)
				leaf := w.leaf("leaf")
				w.offer(100, time.Second, leaf)
				i := slices.IndexFunc(nodes, func(n *parley.Node) bool { return n.Broadcast.Stats().GossipRelayed > 0 })
				fault(w, nodes[i].Name())
				w.offer(50, 5*time.Second, leaf)
				w.wantNoRefusal()
				w.wantDelivered(6*time.Second, names(slices.Delete(nodes, i, i+1)...)...)
			})
		})
	}
}

func TestLeafIsRefusedWhileItsCarrierCannotKeepUp(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		nodes := w.members(2)
		leaf := w.leaf("leaf")
		w.SetLink("node0", "node1", parleytest.Link{Rate: 200e3, RoundTrip: 50 * ms, Buffer: 100 * ms})
		w.offer(400, 15*time.Second, leaf)
		if w.refused == 0 {
			t.Error("no message was refused")
		}
		w.wantDelivered(time.Minute, names(nodes...)...)
	})
}

func TestMemberWithoutABroadcasterDoesNotSlowALeaf(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		w.members(1)
		leaf := w.leaf("leaf")
		w.open("bare", false, false)
		w.offer(500, 4*time.Second, leaf)
		w.wantNoRefusal()
		w.wantDelivered(2*time.Second, "node0")
	})
}

func TestLeafWhoseHomesHaveNoBroadcasterFetchesItsMessages(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		w.open("bare0", false, false)
		w.open("bare1", true, false)
		w.leaf("leaf")
		sender := w.start("sender", takesNoLeaves)
		w.Converge()
		time.Sleep(settleTime)
		w.offer(2, 10*time.Second, sender)
		w.wantDelivered(5*time.Second, "leaf")
	})
}

func TestProgramsWithoutUnicastSendAThousandPerSecond(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		var all []string
		var sender *broadcast.Broadcaster
		for i := range 5 {
			all = append(all, fmt.Sprint("node", i))
			sender = w.open(all[i], false, true)
		}
		for range 2000 {
			w.sendWith("node4", sender)
			time.Sleep(ms)
		}
		w.wantNoRefusal()
		w.wantDelivered(20*ms, all...)
	})
}

func TestReliableBroadcastWithoutUnicast(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		large := make([]byte, broadcast.DefaultMaxMessage)
		handler := func(name string) broadcast.HandlerFunc {
			return func(ctx context.Context, m broadcast.Message) error {
				switch {
				case !m.Proven || !m.Reliable || m.Headers.Get("trace") != "7" || len(m.Body) != len(large):
					t.Errorf("%s got %d bytes with %v", name, len(m.Body), m.Headers)
				case m.Topic == "fail" && name == "bare":
					return errors.New("no space")
				case m.Topic == "hang" && name == "bare":
					<-ctx.Done()
					time.Sleep(time.Second)
				}
				return nil
			}
		}
		open := func(name string, h broadcast.Handler) *broadcast.Broadcaster {
			b, err := broadcast.Open(w.StartBare(cluster.Config{Name: name}), nil, h, broadcast.Config{Logger: w.logger()})
			must(t, err)
			t.Cleanup(func() { must(t, b.Close()) })
			return b
		}
		sender := open("sender", handler("sender"))
		open("bare", handler("bare"))
		full := w.Start(parley.Config{Name: "full", BroadcastHandler: handler("full")})
		w.StartBare(cluster.Config{Name: "only-cluster"})
		w.Converge()
		headers, err := codec.NewHeaders("trace", "7")
		must(t, err)

		for topic, want := range map[string]parley.Outcome{"fail": parley.HandlerFailed, "hang": parley.Unknown} {
			for _, b := range []*broadcast.Broadcaster{sender, full.Broadcast} {
				ctx, cancel := context.WithTimeout(codec.WithHeaders(t.Context(), headers), time.Second)
				receipt, _ := b.Reliable(ctx, topic, large)
				cancel()
				failure := receipt.Failed["bare"]
				if len(receipt.Handled) != 1 || failure == nil || !strings.Contains(failure.Error(), want.String()) {
					t.Errorf("%s: got %+v, want %v at bare", topic, receipt, want)
				}
				time.Sleep(2 * time.Second)
			}
		}
		receipt, err := sender.Reliable(codec.WithHeaders(t.Context(), headers), "news", large)
		if err != nil || !slices.Equal(receipt.Handled, []string{"bare", "full"}) || !slices.Equal(receipt.Written, []string{"only-cluster"}) {
			t.Errorf("got %+v and %v, want two handlers and one node that confirms nothing", receipt, err)
		}
	})
}
