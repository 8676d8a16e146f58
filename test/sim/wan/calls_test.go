//go:build integration

package wan

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/parleytest"
	"github.com/parley-mesh/parley/unicast"
)

// sized replies to the topic "download" with a body of the maximum size, and to other topics with an empty body.
func sized(_ context.Context, m unicast.Message) ([]byte, error) {
	if m.Topic == "download" {
		return make([]byte, largest), nil
	}
	return nil, nil
}

// The calls have no deadline, so this also shows that the default timeout is paused while the transfer makes progress.
func TestLargeCallIsSentOnceOnLowBandwidthLink(t *testing.T) {
	for topic, body := range map[string][]byte{"upload": make([]byte, largest), "download": nil} {
		t.Run(topic, func(t *testing.T) {
			onSlowLinks(t, func(t *testing.T, w *world, link parleytest.Link) {
				a, b := w.node("a", nil), w.node("b", sized)
				w.wantNoFailure(a, b)
				w.SetLinks(link)
				before := w.Traffic()
				took := timed(func() {
					_, err := a.Mail.Request(t.Context(), "b", topic, body)
					must(t, err)
				})
				if tcp, bytes := tcpTime(link, largest), w.Traffic()-before; took > tcp*13/10 || bytes > largest*115/100 {
					t.Errorf("sent %d bytes in %v, want close to TCP's %d bytes in %v", bytes, took, largest, tcp)
				}
			})
		})
	}
}

// Time spent transferring does not count against the default timeout, so enough time remains for the retry.
func TestLargeCallIsRetriedAfterLatePartition(t *testing.T) {
	for topic, body := range map[string][]byte{"upload": make([]byte, largest), "download": nil} {
		t.Run(topic, func(t *testing.T) {
			simulate(t, func(t *testing.T, w *world) {
				var handled atomic.Int32
				a := w.node("a", nil)
				w.node("b", func(ctx context.Context, m unicast.Message) ([]byte, error) {
					handled.Add(1)
					return sized(ctx, m)
				})
				w.node("relay", nil)
				link := slowLinks["250 kbit, 200 ms"]
				w.SetLink("a", "b", link)
				w.SetLink("a", "relay", link)
				cut := time.AfterFunc(tcpTime(link, largest)*2/3, func() { w.CutLink("a", "b") })
				defer cut.Stop()
				_, err := a.Mail.Request(t.Context(), "b", topic, body)
				must(t, err)
				if relayed := a.Mail.Stats().Relay.Sent; relayed == 0 || handled.Load() != 1 {
					t.Errorf("%d calls were relayed and the handler ran %d times, want a relayed call and 1 run", relayed, handled.Load())
				}
			})
		})
	}
}

// Each attempt makes progress, but none completes.
func TestLargeCallGivesUpOnFlappingLink(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		a := w.Start(w.secured(parley.Config{Name: "a", Mail: unicast.Config{Relay: unicast.RelayOff}}))
		w.node("b", acknowledge)
		w.node("witness", nil) // keeps b listed as alive
		w.SetLink("a", "b", parleytest.Link{Rate: 250 * kbit, RoundTrip: 100 * time.Millisecond, Buffer: 200 * time.Millisecond})
		ended := make(chan error, 1)
		go func() { ended <- a.Mail.Send(t.Context(), "b", "", make([]byte, largest)) }()
		for range 10 {
			select {
			case err := <-ended:
				wantOutcome(t, err, unicast.Unknown)
				if retried := a.Mail.Stats().Send.Retried; retried < 3 {
					t.Errorf("got %d retries before %v, want at least 3", retried, err)
				}
				return
			case <-time.After(15 * time.Second):
			}
			w.CutLink("a", "b")
			time.Sleep(8 * time.Second)
			w.Heal()
		}
		t.Error("the call is still being retried")
	})
}

func TestQueueTimeoutFailsNoOtherCall(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		a := w.Start(w.secured(parley.Config{Name: "a", Mail: unicast.Config{QueueBytes: 64 << 10}}))
		w.node("b", acknowledge)
		w.SetLinks(slowLinks["200 kbit, 2 s"])
		var callers sync.WaitGroup
		var handled atomic.Int32
		body := make([]byte, largest)
		for range 32 {
			callers.Go(func() {
				if err := a.Mail.Send(t.Context(), "b", "", body); err != nil {
					wantOutcome(t, err, unicast.NotDelivered)
				} else {
					handled.Add(1)
				}
			})
		}
		callers.Wait()
		if handled.Load() == 0 {
			t.Error("the call in flight failed along with those that waited for queue space")
		}
	})
}

// A call that gets queue space just before its timeout must be allowed to finish, like any other call in flight.
func TestCallQueuedJustBeforeTimeoutCompletes(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		a := w.Start(w.secured(parley.Config{Name: "a", Mail: unicast.Config{QueueBytes: 64 << 10}}))
		w.node("b", acknowledge)
		w.SetLinks(slowLinks["2 Mbit, 2 s"])
		var callers sync.WaitGroup
		body := make([]byte, 40<<10)
		for range 200 {
			callers.Go(func() {
				if err := a.Mail.Send(t.Context(), "b", "", body); err != nil {
					wantOutcome(t, err, unicast.NotDelivered)
				}
			})
		}
		callers.Wait()
	})
}

func TestLargeCallWithLittleTimeTakesTheOpenConnection(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		a, _ := w.node("a", nil), w.node("b", acknowledge)
		const roundTrip = 300 * time.Millisecond
		w.SetLinks(parleytest.Link{RoundTrip: roundTrip})
		must(t, a.Mail.Send(t.Context(), "b", "", nil))
		ctx, cancel := context.WithTimeout(t.Context(), 2*roundTrip)
		defer cancel()
		must(t, a.Mail.Send(ctx, "b", "", make([]byte, 20<<10)))
	})
}

// flood keeps the given number of callers busy until the test ends, and counts their replies.
func flood(t *testing.T, from *parley.Node, callers int, topic string, body []byte) *atomic.Int64 {
	ctx, cancel := context.WithTimeout(t.Context(), time.Hour)
	var answered atomic.Int64
	var wg sync.WaitGroup
	t.Cleanup(func() {
		cancel()
		wg.Wait()
	})
	for range callers {
		wg.Go(func() {
			for ctx.Err() == nil {
				if _, err := from.Mail.Request(ctx, "b", topic, body); err == nil {
					answered.Add(1)
				} else if ctx.Err() == nil {
					t.Error(err)
					return
				}
			}
		})
	}
	return &answered
}

func TestFullLinkFailsNoNode(t *testing.T) {
	onSlowLinks(t, func(t *testing.T, w *world, link parleytest.Link) {
		a, b, c := w.node("a", nil), w.node("b", sized), w.node("c", nil)
		w.wantNoFailure(a, b, c)
		w.SetLinks(link)
		flood(t, a, 1, "upload", make([]byte, largest))
		if link.Rate < mbit { // fills the buffers in both directions, on the links where that is cheap to simulate
			flood(t, a, 1, "download", nil)
		}
		time.Sleep(90 * time.Second)
		if s := a.Mail.Stats(); s.Unresponsive+s.SilentLinks+s.Lost+s.Request.Resent > 0 {
			t.Errorf("got %d unresponsive, %d silent, %d lost and %d resent, want none", s.Unresponsive, s.SilentLinks, s.Lost, s.Request.Resent)
		}
	})
}

func TestSmallCallOvertakesBulkTraffic(t *testing.T) {
	for topic, body := range map[string][]byte{"upload": make([]byte, largest), "download": nil, "medium": make([]byte, 10<<10)} {
		t.Run(topic, func(t *testing.T) {
			simulate(t, func(t *testing.T, w *world) {
				a, _ := w.node("a", nil), w.node("b", sized)
				link := parleytest.Link{Rate: 10 * mbit, RoundTrip: 30 * time.Millisecond, Buffer: 50 * time.Millisecond}
				w.SetLinks(link)
				_, err := a.Mail.Request(t.Context(), "b", topic, body) // lets the sender learn the topic's reply size
				must(t, err)
				flood(t, a, map[string]int{"upload": 8, "download": 8, "medium": 100}[topic], topic, body)
				for range 5 {
					time.Sleep(500 * time.Millisecond)
					took := timed(func() { must(t, a.Mail.Send(t.Context(), "b", "small", nil)) })
					if withTCP := link.RoundTrip + link.Buffer; took > 2*withTCP {
						t.Errorf("the call took %v, want at most twice the %v that it would take alongside a TCP stream", took, withTCP)
					}
				}
			})
		})
	}
}

func TestManyCallersSaturateHighLatencyLink(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		a, _ := w.node("a", nil), w.node("b", acknowledge)
		link := parleytest.Link{Rate: 20 * mbit, RoundTrip: 300 * time.Millisecond, Buffer: 50 * time.Millisecond}
		w.SetLinks(link) // 730 calls in flight fill the link
		answered := flood(t, a, 1200, "", make([]byte, 1<<10))
		time.Sleep(10 * link.RoundTrip)
		before := answered.Load()
		time.Sleep(5 * link.RoundTrip)
		rate := float64(answered.Load()-before) * (8 << 10) / (5 * link.RoundTrip).Seconds()
		if share := rate / float64(link.Rate); share < 0.85 {
			t.Errorf("the calls use %.2f of the link, want at least 0.85", share)
		}
	})
}

func TestSlowHandlersDoNotGrowTheWindow(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		var begun atomic.Int32
		a := w.node("a", nil)
		w.node("b", func(ctx context.Context, _ unicast.Message) ([]byte, error) {
			begun.Add(1)
			<-ctx.Done()
			return nil, ctx.Err()
		})
		w.SetLinks(parleytest.Link{RoundTrip: 120 * time.Millisecond})
		flood(t, a, 1024, "", nil)
		time.Sleep(time.Second)
		err := a.Mail.Send(t.Context(), "b", "", nil)
		wantOutcome(t, err, unicast.NotDelivered)
		if !errors.Is(err, unicast.ErrBusy) || begun.Load() != 1024 {
			t.Errorf("%d handlers run and another call returned %v, want 1024 and ErrBusy", begun.Load(), err)
		}
	})
}

func TestSlowRequestsBlockNoOtherTraffic(t *testing.T) {
	for name, inFlight := range map[string]int{"same limit": 0, "lower limit at the receiver": 4} {
		t.Run(name, func(t *testing.T) {
			simulate(t, func(t *testing.T, w *world) {
				var running atomic.Int32
				stuck := unicast.HandlerFunc(func(ctx context.Context, _ unicast.Message) ([]byte, error) {
					running.Add(1)
					<-ctx.Done()
					return nil, ctx.Err()
				})
				a := w.node("a", nil)
				b := w.Start(w.secured(parley.Config{Name: "b", Handler: stuck, Mail: unicast.Config{InFlight: inFlight}}))
				flood(t, a, 300, "", nil)
				time.Sleep(time.Second)
				for _, topic := range []string{"$topics.test", "$outbox.test", "$stream.test", "$test"} {
					must(t, friend.Of(b.Mail).Reserve(topic, func(context.Context, string, []byte) ([]byte, error) { return nil, nil }))
					if took := timed(func() { must(t, friend.Of(a.Mail).SendReserved(t.Context(), "b", topic, nil)) }); took > 50*time.Millisecond {
						t.Errorf("%s took %v, want at most 50 ms", topic, took)
					}
				}
				if inFlight > 0 && int(running.Load()) != inFlight {
					t.Errorf("%d handlers run, want %d", running.Load(), inFlight)
				}
			})
		})
	}
}

func TestFirstCallTakesThreeRoundTrips(t *testing.T) {
	for _, roundTrip := range []time.Duration{120 * time.Millisecond, 1500 * time.Millisecond, 2500 * time.Millisecond} {
		t.Run(roundTrip.String(), func(t *testing.T) {
			simulate(t, func(t *testing.T, w *world) {
				a, b := w.node("a", nil), w.node("b", acknowledge)
				w.wantNoFailure(a, b)
				w.SetLinks(parleytest.Link{RoundTrip: roundTrip})
				took := timed(func() { must(t, a.Mail.Send(t.Context(), "b", "", nil)) })
				if trips := took.Seconds() / roundTrip.Seconds(); trips > 3.1 {
					t.Errorf("the call took %.1f round trips, want 3", trips)
				}
				time.Sleep(time.Minute)
				if s := a.Mail.Stats(); s.Unresponsive+s.SilentLinks+s.Lost > 0 {
					t.Errorf("got %d unresponsive, %d silent and %d lost, want none", s.Unresponsive, s.SilentLinks, s.Lost)
				}
			})
		})
	}
}

func TestDeadlineDuringTransferReportsErrInTransit(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		a, _ := w.node("a", nil), w.node("b", acknowledge)
		w.SetLinks(slowLinks["1 Mbit, 1 s"])
		ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
		defer cancel()
		err := a.Mail.Send(ctx, "b", "", make([]byte, largest))
		wantOutcome(t, err, unicast.Unknown)
		if !errors.Is(err, unicast.ErrInTransit) || !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("got %v, want ErrInTransit and DeadlineExceeded", err)
		}
	})
}

// The large call is overtaken by more small calls than the receiver's deduplication window holds.
func TestOvertakenLargeCallIsHandled(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		release := make(chan struct{})
		handle := unicast.HandlerFunc(func(_ context.Context, m unicast.Message) ([]byte, error) {
			if m.Topic == "large" {
				<-release
			}
			return nil, nil
		})
		a := w.node("a", nil)
		// The first large call fills the receiver's memory budget for its connection, so the other large calls stay
		// unread.
		w.Start(w.secured(parley.Config{Name: "b", Handler: handle, Mail: unicast.Config{QueueBytes: 64 << 10}}))
		flood(t, a, 4, "large", make([]byte, 100<<10))
		time.Sleep(time.Second)
		small := flood(t, a, 200, "small", nil)
		for small.Load() < 34_000 {
			time.Sleep(5 * time.Millisecond)
		}
		close(release)
		time.Sleep(20 * time.Millisecond) // gives flood time to report a failure
	})
}

func TestStuckPeersShareTheNodesMemory(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		const memory = 4 << 20
		a := w.Start(w.secured(parley.Config{Name: "a", Mail: unicast.Config{MemoryBytes: memory}}))
		for _, name := range []string{"b", "c", "d"} {
			w.node(name, func(ctx context.Context, _ unicast.Message) ([]byte, error) {
				<-ctx.Done()
				return nil, nil
			})
			ctx, cancel := context.WithTimeout(t.Context(), time.Second)
			for a.Mail.Push(ctx, name, "", make([]byte, 8<<10)) == nil {
			}
			cancel()
		}
		if queued := a.Mail.Stats().PushesQueuedBytes; queued < memory/2 || queued > memory {
			t.Errorf("%d bytes are queued, want most of %d", queued, memory)
		}
		w.node("e", acknowledge)
		must(t, a.Mail.Send(t.Context(), "e", "", make([]byte, largest)))
		w.Kill("a")
		if used := friend.Of(a.Mail).Budget().Used(); used != 0 {
			t.Errorf("%d bytes are still in use, want 0", used)
		}
	})
}

func TestBulkLeavesConnectionsToOtherPeers(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		a := w.Start(w.secured(parley.Config{Name: "a", Mail: unicast.Config{MaxConnections: 2}}))
		w.node("b", acknowledge)
		w.node("c", acknowledge)
		w.SetLink("a", "b", slowLinks["1 Mbit, 1 s"])
		flood(t, a, 1, "upload", make([]byte, largest))
		time.Sleep(time.Second)
		must(t, a.Mail.Send(t.Context(), "c", "", nil))
	})
}
