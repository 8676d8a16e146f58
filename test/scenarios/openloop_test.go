package scenarios

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/net/flush"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/internal/wiring"
	"github.com/parley-mesh/parley/parleytest"
	"github.com/parley-mesh/parley/unicast"
)

// This file generates open-loop load: calls start at random times, whether or not earlier calls have returned.

const ms = time.Millisecond

// A service is a cluster with callers and the replicas r0, r1, ..., which form the group @api.
type service struct {
	*parleytest.Cluster
	t                 *testing.T
	callers, replicas []*parley.Node
}

func withService(t *testing.T, callers int, f func(*testing.T, *service)) {
	simulate(t, func(t *testing.T, c *parleytest.Cluster) {
		s := &service{Cluster: c, t: t}
		for i := range callers {
			s.callers = append(s.callers, c.Start(parley.Config{Name: fmt.Sprint("caller", i), Logger: slog.New(slog.DiscardHandler)}))
		}
		f(t, s)
	})
}

func (s *service) addReplica(cfg parley.Config) {
	cfg.Name, cfg.Logger = fmt.Sprint("r", len(s.replicas)), slog.New(slog.DiscardHandler)
	n := s.Start(cfg)
	must(s.t, n.Enter("api"))
	s.replicas = append(s.replicas, n)
	s.Converge()
}

// addReplicas starts n replicas. With 0 slots, they have no limit.
func (s *service) addReplicas(n, slots int, h unicast.Handler) {
	for range n {
		if slots == 0 {
			s.addReplica(parley.Config{Handler: h})
		} else {
			s.addReplica(parley.Config{Handler: unicast.Limit(slots, h)})
		}
	}
}

func (s *service) successes() (n uint64) {
	for _, caller := range s.callers {
		n += caller.Mail.Stats().Send.OK
	}
	return n
}

// working returns a handler that honors its context.
func working(duration func() time.Duration) unicast.Handler {
	return unicast.HandlerFunc(func(ctx context.Context, _ unicast.Message) ([]byte, error) {
		select {
		case <-time.After(duration()):
			return nil, nil
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	})
}

func constant(d time.Duration) unicast.Handler { return working(func() time.Duration { return d }) }

// longTailed returns a handler with log-normal durations, whose 99th percentile is 6.4 times the median.
func longTailed(mean time.Duration) unicast.Handler {
	const sigma = 0.8
	var mu sync.Mutex
	random := testwait.Rand("handler")
	return working(func() time.Duration {
		mu.Lock()
		defer mu.Unlock()
		return time.Duration(float64(mean) * math.Exp(sigma*random.NormFloat64()-sigma*sigma/2))
	})
}

// callFunc makes call number i.
type callFunc func(ctx context.Context, mail *unicast.Messenger, i int) error

func sendTo(to string) callFunc {
	return func(ctx context.Context, mail *unicast.Messenger, _ int) error { return mail.Send(ctx, to, "get", nil) }
}

func sendToOwner(options ...unicast.CallOption) callFunc {
	return func(ctx context.Context, mail *unicast.Messenger, i int) error {
		return mail.Send(ctx, "@api", "get", nil, append(slices.Clone(options), unicast.Owner(fmt.Sprint(i)))...)
	}
}

type errorSink chan error

func (c errorSink) Complete(_ []byte, _ string, err error, _ *flush.Batch) { c <- err }

// startTo sends as the agent does: asynchronously, unless there is no connection yet.
func startTo(to string) callFunc {
	return func(ctx context.Context, mail *unicast.Messenger, i int) error {
		deadline, _ := ctx.Deadline()
		done := make(errorSink, 1)
		if !friend.Of(mail).Start(context.Background(), new(wiring.Call), codec.KindSend, to, "get", nil, time.Until(deadline), wiring.CallOptions{}, done, nil) {
			return sendTo(to)(ctx, mail, i)
		}
		return <-done
	}
}

// tally collects the results of calls.
type tally struct {
	running sync.WaitGroup

	mu           sync.Mutex
	latencies    []time.Duration // of the successful calls
	failed, shed int
	lastErr      error
}

func (r *tally) start(mail *unicast.Messenger, timeout time.Duration, call callFunc, i int) {
	r.running.Go(func() {
		ctx, cancel := context.WithTimeout(context.Background(), timeout)
		defer cancel()
		begun := time.Now()
		err := call(ctx, mail, i)
		r.mu.Lock()
		defer r.mu.Unlock()
		if err == nil {
			r.latencies = append(r.latencies, time.Since(begun))
			return
		}
		r.failed++
		r.lastErr = err
		if e, _ := errors.AsType[*unicast.Error](err); e.Outcome == unicast.NotDelivered && errors.Is(err, unicast.ErrBusy) {
			r.shed++
		}
	})
}

// offer starts calls at a mean rate per second, and returns without waiting for the last ones.
func (s *service) offer(rate float64, length, timeout time.Duration, call callFunc) *tally {
	r, random := new(tally), testwait.Rand(fmt.Sprint("arrivals", rate, length))
	// A fixed number of calls at uniformly random times is a Poisson process with an exact rate.
	offsets := make([]time.Duration, int(rate*length.Seconds()))
	for i := range offsets {
		offsets[i] = time.Duration(random.Int64N(int64(length)))
	}
	slices.Sort(offsets)
	begun := time.Now()
	for i, offset := range offsets {
		time.Sleep(offset - time.Since(begun))
		r.start(s.callers[random.IntN(len(s.callers))].Mail, timeout, call, i)
	}
	time.Sleep(length - time.Since(begun))
	return r
}

// burst starts n calls concurrently.
func (s *service) burst(n int, timeout time.Duration, call callFunc) *tally {
	r := new(tally)
	for i := range n {
		r.start(s.callers[i%len(s.callers)].Mail, timeout, call, i)
	}
	return r
}

func (r *tally) wait() *tally {
	r.running.Wait()
	slices.Sort(r.latencies)
	return r
}

func (r *tally) quantile(q float64) time.Duration {
	if len(r.latencies) == 0 {
		return 0
	}
	return r.latencies[int(q*float64(len(r.latencies)-1))].Round(ms)
}

func (r *tally) String() string {
	return fmt.Sprintf("%d succeeded (p50 %v, p99 %v), %d failed, %d of them shed; last error: %v",
		len(r.latencies), r.quantile(0.5), r.quantile(0.99), r.failed, r.shed, r.lastErr)
}

func (r *tally) wantNoFailure(t *testing.T) {
	t.Helper()
	if r.wait().failed > 0 {
		t.Errorf("got %v, want no failures", r)
	}
}
