package scenarios

import (
	"context"
	"errors"
	"runtime"
	"testing"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/parleytest"
	"github.com/parley-mesh/parley/unicast"
)

// This file tests the broadcasts and queries that use the Messenger's asynchronous path, which needs open connections.

var fanOuts = map[string]func(ctx context.Context, n *parley.Node, topic string, body []byte) error{
	"broadcast": func(ctx context.Context, n *parley.Node, topic string, body []byte) error {
		_, err := n.Broadcast.To(ctx, "@api", topic, body)
		return err
	},
	"query": func(ctx context.Context, n *parley.Node, topic string, body []byte) (all error) {
		for _, err := range parley.AskAll[string](ctx, n, "@api", topic, body, parley.QueryOptions{}) {
			all = errors.Join(all, err)
		}
		return all
	},
}

func TestWaitingBroadcastOrQueryNeedsNoGoroutines(t *testing.T) {
	for name, call := range fanOuts {
		t.Run(name, func(t *testing.T) {
			withService(t, 1, func(t *testing.T, s *service) {
				const replicas, calls = 4, 50
				s.addReplicas(replicas, 0, constant(0))
				must(t, call(t.Context(), s.callers[0], "x", nil))
				s.SetLinks(parleytest.Link{RoundTrip: time.Second})

				before := runtime.NumGoroutine()
				ctx, cancel := context.WithCancel(t.Context())
				errs := make(chan error, calls)
				for range calls {
					go func() { errs <- call(ctx, s.callers[0], "x", nil) }()
				}
				synctest.Wait()
				if added := runtime.NumGoroutine() - before; added > 2*calls {
					t.Errorf("%d calls to %d nodes use %d goroutines", calls, replicas, added)
				}

				canceled := time.Now()
				cancel()
				for range calls {
					err := <-errs
					if e, _ := errors.AsType[*unicast.Error](err); !errors.Is(err, context.Canceled) || e.Outcome != unicast.Unknown {
						t.Fatalf("got %v, want a cancellation with an unknown outcome", err)
					}
				}
				if took := time.Since(canceled); took > 0 {
					t.Errorf("the calls returned %v after their cancellation, want immediately", took)
				}
			})
		})
	}
}

// The burst needs three times the default timeout.
func TestBroadcastWithoutDeadlineOutlastsASlowTransfer(t *testing.T) {
	withService(t, 1, func(t *testing.T, s *service) {
		s.addReplicas(1, 0, constant(0))
		send := fanOuts["broadcast"]
		must(t, send(t.Context(), s.callers[0], "x", nil))
		s.SetLinks(parleytest.Link{Rate: 100e3, RoundTrip: 10 * ms, Buffer: 20 * ms})
		s.burst(190, time.Hour, func(context.Context, *unicast.Messenger, int) error {
			return send(context.Background(), s.callers[0], "x", make([]byte, 2<<10))
		}).wantNoFailure(t)
	})
}

func TestBroadcastWithoutDeadlineTimesOut(t *testing.T) {
	withService(t, 1, func(t *testing.T, s *service) {
		s.addReplicas(1, 0, constant(time.Hour))
		for _, path := range []string{"dialing", "asynchronous"} {
			begun := time.Now()
			err := fanOuts["broadcast"](context.Background(), s.callers[0], "x", nil)
			if took := time.Since(begun).Round(time.Second); !errors.Is(err, context.DeadlineExceeded) || took != 10*time.Second {
				t.Errorf("%s: got %v after %v, want a timeout after 10s", path, err, took)
			}
		}
	})
}
