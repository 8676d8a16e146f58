//go:build integration

package wan

import (
	"context"
	"net"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/parleytest"
	"github.com/parley-mesh/parley/unicast"
)

// The tests in this file rely on all components of a node sharing one dialer and one forwarder of connections.

func (w *world) leaf(name string) *parley.Node {
	w.SetDialable(name, false)
	return w.node(name, nil)
}

// startSink counts the bytes that arrive at the listener "sink" of node.
func startSink(t *testing.T, node *parley.Node) *atomic.Int64 {
	ln, err := node.Listen("sink")
	must(t, err)
	received := new(atomic.Int64)
	drain := func(conn net.Conn) {
		defer conn.Close()
		buf := make([]byte, 16<<10)
		for {
			n, err := conn.Read(buf)
			received.Add(int64(n))
			if err != nil {
				return
			}
		}
	}
	go func() {
		for {
			conn, err := ln.Accept()
			if err != nil {
				return
			}
			go drain(conn)
		}
	}()
	return received
}

func dialSink(t *testing.T, from *parley.Node, to string) net.Conn {
	t.Helper()
	conn, err := from.Dial(t.Context(), to, "sink")
	must(t, err)
	return conn
}

func TestSharedStateTakesARelay(t *testing.T) {
	for name, newCluster := range map[string]func(testing.TB) *parleytest.Cluster{"plain": parleytest.New, "secured": parleytest.NewSecured} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := newCluster(t)
				c.Start(parley.Config{Name: "relay"})
				here, err := parley.ShareMap[string](c.Start(parley.Config{Name: "a"}), "flags")
				must(t, err)
				there, err := parley.ShareMap[string](c.Start(parley.Config{Name: "b"}), "flags")
				must(t, err)
				must(t, there.Synced(t.Context()))
				c.CutLink("a", "b")
				must(t, here.Set("colour", "blue"))
				time.Sleep(2 * time.Minute)
				if _, ok := there.Get("colour"); !ok {
					t.Error("the key has not arrived")
				}
			})
		})
	}
}

func TestLeafIsReachedWhenItsHomesNeedARelay(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		members := []string{"m1", "m2", "m3", "m4"}
		for _, name := range members {
			w.node(name, nil)
		}
		laptop := w.leaf("laptop")
		time.Sleep(30 * time.Second)
		homes := laptop.Cluster.Reach().Homes
		cutOff := slices.DeleteFunc(members, func(name string) bool { return slices.Contains(homes, name) })[0]
		for _, home := range homes {
			w.CutLink(cutOff, home)
		}
		time.Sleep(time.Minute)
		_, err := w.Node(cutOff).Mail.Ping(t.Context(), "laptop")
		must(t, err)
	})
}

// Busy connections slow down a new dial, which must not let the new connection bypass the rate limit.
func TestLeafRateHoldsForASlowDial(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		const rate, seconds = 100_000, 10
		w.SetLinks(parleytest.Link{RoundTrip: 20 * time.Millisecond, Rate: 20 * mbit, Buffer: 20 * time.Millisecond})
		w.Start(w.secured(parley.Config{Name: "home", Cluster: cluster.Config{LeafRate: rate}}))
		a, received := w.leaf("a"), startSink(t, w.leaf("b"))
		busy := make([]net.Conn, 80)
		for i := range busy {
			busy[i] = dialSink(t, a, "b")
		}
		for _, conn := range busy {
			_, err := conn.Write(make([]byte, 64<<10))
			must(t, err)
		}
		time.Sleep(5 * time.Second)

		conn := dialSink(t, a, "b")
		before := received.Load()
		go conn.Write(make([]byte, 4*rate*seconds))
		time.Sleep(seconds * time.Second)
		if got := (received.Load() - before) / seconds; got > rate*3/2 {
			t.Errorf("the home relays %d bytes a second, want about the LeafRate", got)
		}
	})
}

// Data flows in one direction, so acknowledgements are the sender's only sign that the receiver is alive.
func TestDirectTransferSurvivesLossOfHome(t *testing.T) {
	for from, to := range map[string]string{"worker": "laptop", "laptop": "worker"} {
		t.Run("to the "+to, func(t *testing.T) {
			simulate(t, func(t *testing.T, w *world) {
				w.node("home", nil)
				w.Start(w.secured(parley.Config{Name: "worker", Cluster: cluster.Config{MaxLeaves: -1}}))
				w.leaf("laptop")
				received, conn := startSink(t, w.Node(to)), dialSink(t, w.Node(from), to)
				const writes, size = 400, 1000
				for i := range writes {
					_, err := conn.Write(make([]byte, size))
					must(t, err)
					time.Sleep(101 * time.Millisecond)
					if i == 10 {
						w.Stop("home")
					}
				}
				sender, _ := w.Node(to).Cluster.Member(from)
				receiver, _ := w.Node(from).Cluster.Member(to)
				if received.Load() != writes*size || sender.Status != cluster.Alive || receiver.Status != cluster.Alive {
					t.Errorf("%d bytes arrived, the sender is %v and the receiver %v; want all bytes and both alive", received.Load(), sender.Status, receiver.Status)
				}
			})
		})
	}
}

// A route through a home takes many round trips to open, but only one to use.
func TestDialToLeafContinuesAfterCallTimesOut(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		w.SetLinks(parleytest.Link{RoundTrip: 100 * time.Millisecond})
		w.node("home", nil)
		a := w.leaf("a")
		w.SetDialable("b", false)
		w.node("b", acknowledge)
		send := func() error {
			ctx, cancel := context.WithTimeout(t.Context(), 400*time.Millisecond)
			defer cancel()
			return a.Mail.Send(ctx, "b", "", nil)
		}
		wantOutcome(t, send(), unicast.NotDelivered)
		time.Sleep(2 * time.Second)
		must(t, send())
	})
}
