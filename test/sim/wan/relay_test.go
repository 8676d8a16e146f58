//go:build integration

package wan

import (
	"context"
	"testing"
	"time"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/parleytest"
	"github.com/parley-mesh/parley/unicast"
)

// The relay buffers the whole call, so the sender sees no progress while the low-bandwidth link carries it.
func TestLargeCallCrossesLowBandwidthLinkBehindRelay(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		a := w.node("a", nil)
		w.node("b", acknowledge)
		w.node("relay", acknowledge)
		w.Converge()
		link := slowLinks["200 kbit, 2 s"]
		w.SetLink("relay", "b", link)
		w.CutLink("a", "b")
		must(t, a.Mail.Send(t.Context(), "b", "", nil))
		took := timed(func() { must(t, a.Mail.Send(t.Context(), "b", "", make([]byte, largest))) })
		if tcp := tcpTime(link, largest); took > tcp*13/10 {
			t.Errorf("the call took %v, want close to TCP's %v", took.Round(time.Second), tcp)
		}
	})
}

func TestSaturatedRelayAcceptsNewConnections(t *testing.T) {
	testwait.LongOnly(t)
	for _, slowTo := range []string{"a", "b"} {
		t.Run("slow between the relay and "+slowTo, func(t *testing.T) {
			simulate(t, func(t *testing.T, w *world) {
				a, _ := w.node("a", nil), w.node("b", acknowledge)
				w.node("relay", nil)
				w.SetLink(slowTo, "relay", slowLinks["2 Mbit, 2 s"])
				w.CutLink("a", "b")
				flood(t, a, 2, "upload", make([]byte, largest))
				time.Sleep(15 * time.Second)
				ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
				defer cancel()
				for range 100 {
					must(t, a.Mail.Push(ctx, "b", "", make([]byte, 32<<10)))
				}
				time.Sleep(30 * time.Second)
				if s := a.Mail.Stats(); s.Unresponsive+s.SilentLinks+s.Lost > 0 {
					t.Errorf("got %d unresponsive, %d silent and %d lost, want none", s.Unresponsive, s.SilentLinks, s.Lost)
				}
			})
		})
	}
}

// startDistantRelay starts the nodes a, b and relay, and returns a. They use the WAN profile: with a faster one, an
// indirect probe through a distant member times out, and a and b would sometimes list each other as failed.
func startDistantRelay(w *world) (a *parley.Node) {
	for _, name := range []string{"relay", "b", "a"} {
		cfg := parley.Config{Name: name, Handler: unicast.HandlerFunc(acknowledge)}
		cfg.Cluster.Profile = cluster.WAN
		a = w.Start(w.secured(cfg))
	}
	w.Converge()
	return a
}

// A dial through a distant relay takes longer than any single call waits for it.
func TestRepeatedCallsGetThroughDistantRelay(t *testing.T) {
	for name, known := range map[string]bool{"first contact": false, "known to be far": true} {
		t.Run(name, func(t *testing.T) {
			simulate(t, func(t *testing.T, w *world) {
				a := startDistantRelay(w)
				far := parleytest.Link{RoundTrip: 1500 * time.Millisecond}
				w.SetLink("a", "relay", far)
				w.SetLink("a", "b", far)
				if known {
					must(t, a.Mail.Send(t.Context(), "b", "", nil))
				}
				time.Sleep(2 * time.Minute) // the connection is idle, and closes
				w.CutLink("a", "b")
				var err error
				for range 8 {
					if err = a.Mail.Send(t.Context(), "b", "", nil); err == nil {
						return
					}
				}
				t.Error(err)
			})
		})
	}
}

// When a node first uses a relay, the round trip of neither leg has been measured.
func TestFirstCallGetsThroughDistantRelay(t *testing.T) {
	for _, farFrom := range []string{"a", "b"} {
		t.Run("the relay is far from "+farFrom, func(t *testing.T) {
			simulate(t, func(t *testing.T, w *world) {
				a := startDistantRelay(w)
				w.SetLink(farFrom, "relay", parleytest.Link{RoundTrip: 1600 * time.Millisecond})
				time.Sleep(10 * time.Second)
				w.CutLink("a", "b")
				ctx, cancel := context.WithTimeout(t.Context(), 22*time.Second)
				defer cancel()
				must(t, a.Mail.Send(ctx, "b", "", nil))
			})
		})
	}
}

// Both the direct path and the path to the relay drop all packets, so the dial takes as long as it can.
func TestAbandonedDialStops(t *testing.T) {
	abandonDial := func(t *testing.T, w *world) *parley.Node {
		a := w.node("a", nil)
		w.node("b", acknowledge)
		w.node("relay", nil)
		w.Start(w.secured(parley.Config{Name: "witness", Mail: unicast.Config{Relay: unicast.RelayOff}})) // keeps a and b listed as alive
		w.Converge()
		w.CutLink("a", "b")
		w.CutLink("a", "relay")
		ctx, cancel := context.WithTimeout(t.Context(), 2500*time.Millisecond)
		defer cancel()
		wantOutcome(t, a.Mail.Send(ctx, "b", "", nil), unicast.NotDelivered)
		return a
	}
	t.Run("after its timeout", func(t *testing.T) {
		simulate(t, func(t *testing.T, w *world) {
			a := abandonDial(t, w)
			time.Sleep(30 * time.Second)
			before := a.Mail.Stats().Dials
			time.Sleep(time.Minute)
			if more := a.Mail.Stats().Dials - before; more > 0 {
				t.Errorf("got %d more dials, want none", more)
			}
		})
	})
	t.Run("at Close", func(t *testing.T) {
		simulate(t, func(t *testing.T, w *world) {
			a := abandonDial(t, w)
			began := time.Now()
			must(t, a.Mail.Close())
			if took := time.Since(began); took > time.Millisecond {
				t.Errorf("Close took %v, want no delay", took)
			}
		})
	})
}
