//go:build integration

package wan

import (
	"context"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/parley-mesh/parley/parleytest"
	"github.com/parley-mesh/parley/unicast"
)

// The round trip was long before the partition, so each dial gets a long timeout. The dial must not spend it in TCP's
// exponential backoff.
func TestCallFlowsSoonAfterTheRepairOfASlowLink(t *testing.T) {
	for cut := 6 * time.Second; cut <= 9*time.Second; cut += time.Second / 2 {
		t.Run(cut.String(), func(t *testing.T) {
			simulate(t, func(t *testing.T, w *world) {
				a, _ := w.node("a", nil), w.node("b", acknowledge)
				w.SetLink("a", "b", parleytest.Link{RoundTrip: 1500 * time.Millisecond})
				time.Sleep(10 * time.Second)
				must(t, a.Mail.Send(t.Context(), "b", "", nil))

				w.Cut("b")
				w.SetLink("a", "b", parleytest.Link{RoundTrip: 100 * time.Millisecond})
				time.AfterFunc(cut, w.Heal)
				promised, cancel := context.WithTimeout(t.Context(), cut+3*time.Second)
				defer cancel()
				send := func() error {
					ctx, cancel := context.WithTimeout(promised, time.Second)
					defer cancel()
					return a.Mail.Send(ctx, "b", "", nil)
				}
				for err := send(); err != nil; err = send() {
					if promised.Err() != nil {
						t.Fatalf("the call still fails 3 s after the repair: %v", err)
					}
					time.Sleep(100 * time.Millisecond)
				}
			})
		})
	}
}

// The partition heals just after a retransmission of the request, so TCP backs off for another 3.2 s. The reply to an
// earlier call arrives meanwhile, and must not count as evidence that the connection works.
func TestCallFlowsSoonAfterARepairDespiteALateReply(t *testing.T) {
	const cut = 3250 * time.Millisecond
	for _, handling := range []time.Duration{600 * time.Millisecond, 2200 * time.Millisecond, 3700 * time.Millisecond} {
		t.Run(handling.String(), func(t *testing.T) {
			simulate(t, func(t *testing.T, w *world) {
				begun := make(chan struct{})
				var orders atomic.Int32
				a := w.node("a", nil)
				w.node("b", func(_ context.Context, m unicast.Message) ([]byte, error) {
					switch m.Topic {
					case "slow":
						close(begun)
						time.Sleep(handling)
					case "order":
						orders.Add(1)
					}
					return nil, nil
				})
				ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
				defer cancel()
				time.Sleep(10 * time.Second)
				must(t, a.Mail.Send(ctx, "b", "", nil))
				earlier := make(chan error, 1)
				go func() { earlier <- a.Mail.Send(ctx, "b", "slow", nil) }()
				<-begun

				time.Sleep(10 * time.Millisecond) // for the acknowledgement
				w.Cut("b")
				time.Sleep(200 * time.Millisecond)
				time.AfterFunc(cut, w.Heal)
				if took := timed(func() { must(t, a.Mail.Send(ctx, "b", "order", nil)) }); took > cut+3*time.Second {
					t.Errorf("the call returned %v after the repair, want at most 3 s", took-cut)
				}
				must(t, <-earlier)
				time.Sleep(10 * time.Second) // the old connection may still deliver
				if n := orders.Load(); n != 1 {
					t.Errorf("the order was handled %d times, want 1", n)
				}
			})
		})
	}
}

// Only requests that TCP has not delivered may move to a new connection, because the receiver cannot cache so many
// large replies. A steady flow of small replies must not count as evidence that the old connection works.
func TestRepairKeepsTheRepliesOfDeliveredCalls(t *testing.T) {
	const calls, cut = 100, 3250 * time.Millisecond
	for name, handle := range map[string]func(number byte) []byte{
		"large": func(byte) []byte {
			time.Sleep(60 * time.Millisecond)
			return make([]byte, 100<<10)
		},
		"steady": func(number byte) []byte {
			time.Sleep(cut + time.Duration(number)*50*time.Millisecond)
			return nil
		},
	} {
		t.Run(name, func(t *testing.T) {
			simulate(t, func(t *testing.T, w *world) {
				a := w.node("a", nil)
				w.node("b", func(_ context.Context, m unicast.Message) ([]byte, error) {
					if m.Topic != "delivered" {
						return nil, nil
					}
					return handle(m.Body[0]), nil
				})
				request := func(timeout time.Duration, topic string, body ...byte) error {
					ctx, cancel := context.WithTimeout(t.Context(), timeout)
					defer cancel()
					_, err := a.Mail.Request(ctx, "b", topic, body)
					return err
				}
				must(t, request(time.Minute, ""))
				var callers sync.WaitGroup
				defer callers.Wait()
				for number := range byte(calls) {
					callers.Go(func() {
						if err := request(time.Minute, "delivered", number); err != nil {
							t.Error(err)
						}
					})
				}
				time.Sleep(50 * time.Millisecond)
				// Because of TLS overhead, the last few delivered bytes count as undelivered. This request ensures that
				// they belong to no waiting call.
				must(t, request(time.Minute, "", make([]byte, 200)...))

				w.Cut("b")
				time.AfterFunc(cut, w.Heal)
				callers.Go(func() { wantOutcome(t, request(time.Second, ""), unicast.Unknown) }) // this timeout retires the link
				must(t, request(cut+3*time.Second, ""))
			})
		})
	}
}

// TCP recovers before the liveness check times out, and that check's ping is the only traffic waiting.
func TestShortPartitionKeepsLinkWithoutCalls(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		a, _ := w.node("a", nil), w.node("b", acknowledge)
		must(t, a.Mail.Send(t.Context(), "b", "", nil))
		time.Sleep(600 * time.Millisecond) // so that the check starts well before TCP recovers
		w.Cut("b")
		ctx, cancel := context.WithCancel(t.Context())
		time.AfterFunc(100*time.Millisecond, cancel)
		time.AfterFunc(2*time.Second, w.Heal)
		wantOutcome(t, a.Mail.Send(ctx, "b", "", nil), unicast.Unknown)
		time.Sleep(10 * time.Second)
		if n := a.Mail.Stats().SilentLinks; n > 0 {
			t.Errorf("%d links were replaced, want none", n)
		}
	})
}
