package scenarios

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/parleytest"
	"github.com/parley-mesh/parley/unicast"
)

// overloadCase is a service under load. Zero fields default to one caller, 4 slots, 40 ms and a timeout of 200 ms.
type overloadCase struct {
	call                     callFunc
	callers, replicas, slots int
	work, timeout, roundTrip time.Duration
	isLongTailed             bool
	limit                    func(slots int, h unicast.Handler) parley.Config // replaces unicast.Limit
}

func limitInFlight(slots int, h unicast.Handler) parley.Config {
	return parley.Config{Handler: h, Mail: unicast.Config{InFlight: slots}}
}

// limitInMiddleware hides the limit from the group's senders.
func limitInMiddleware(slots int, h unicast.Handler) parley.Config {
	return parley.Config{Handler: unicast.HandlerFunc(unicast.Limit(slots, h).Handle)}
}

// limitInHandler models a database connection pool, a limit that is invisible to Parley.
func limitInHandler(slots int, h unicast.Handler) parley.Config {
	pool := make(chan struct{}, slots)
	return parley.Config{Handler: unicast.HandlerFunc(func(ctx context.Context, m unicast.Message) ([]byte, error) {
		pool <- struct{}{}
		defer func() { <-pool }()
		return h.Handle(ctx, m)
	})}
}

func noLimit(_ int, h unicast.Handler) parley.Config { return parley.Config{Handler: h} }

var basicOverloads = map[string]overloadCase{
	"name":        {call: sendTo("r0"), replicas: 1},
	"group":       {call: sendTo("@api"), replicas: 3},
	"owner":       {call: sendToOwner(), replicas: 3},
	"async name":  {call: startTo("r0"), replicas: 1},
	"async group": {call: startTo("@api"), replicas: 3},
}

var variedOverloads = map[string]overloadCase{
	"name, many callers":    {call: sendTo("r0"), replicas: 1, callers: 20},
	"group, many callers":   {call: sendTo("@api"), replicas: 3, callers: 20},
	"owner, many callers":   {call: sendToOwner(), replicas: 3, callers: 20},
	"name, one slot":        {call: sendTo("r0"), replicas: 1, slots: 1, timeout: 300 * ms},
	"name, long tail":       {call: sendTo("r0"), replicas: 1, isLongTailed: true, timeout: 300 * ms},
	"group, long tail":      {call: sendTo("@api"), replicas: 3, callers: 10, isLongTailed: true, timeout: 300 * ms},
	"name, long timeout":    {call: sendTo("r0"), replicas: 1, timeout: 5 * time.Second},
	"group, long timeout":   {call: startTo("@api"), replicas: 3, isLongTailed: true, timeout: 2 * time.Second},
	"group, short timeout":  {call: sendTo("@api"), replicas: 3, timeout: 60 * ms},
	"name, high latency":    {call: sendTo("r0"), replicas: 1, roundTrip: 120 * ms, timeout: 500 * ms},
	"group, high latency":   {call: sendTo("@api"), replicas: 3, roundTrip: 120 * ms, timeout: time.Second},
	"receiver's InFlight":   {call: sendTo("r0"), replicas: 1, limit: limitInFlight},
	"limit in middleware":   {call: sendTo("@api"), replicas: 3, limit: limitInMiddleware},
	"name, no limit":        {call: sendTo("r0"), replicas: 1, limit: noLimit, slots: 1024, work: time.Second, timeout: 1500 * ms},
	"async group, no limit": {call: startTo("@api"), replicas: 1, limit: noLimit, slots: 1024, work: time.Second, timeout: 1500 * ms},
}

// run offers load times the service's capacity for the time needed to serve the given number of calls. It then offers
// half the capacity to check recovery.
func (c overloadCase) run(t *testing.T, load float64, calls int) {
	slots, work, timeout := cmp.Or(c.slots, 4), cmp.Or(c.work, 40*ms), cmp.Or(c.timeout, 200*ms)
	withService(t, max(c.callers, 1), func(t *testing.T, s *service) {
		h := constant(work)
		if c.isLongTailed {
			h = longTailed(work)
		}
		for range c.replicas {
			if c.limit == nil {
				s.addReplicas(1, slots, h)
			} else {
				s.addReplica(c.limit(slots, h))
			}
		}
		if c.roundTrip > 0 {
			s.SetLinks(parleytest.Link{RoundTrip: c.roundTrip})
		}
		capacity := float64(c.replicas*slots) / work.Seconds()
		timeFor := func(calls int) time.Duration { return time.Duration(float64(calls) / capacity * float64(time.Second)) }
		length := max(timeFor(calls), 10*timeout)

		before := s.offer(capacity/2, max(timeFor(100), 2*timeout), timeout, c.call).wait()
		s.offer(load*capacity, timeout+time.Duration(float64(timeout)/(load-1)), timeout, c.call) // fills the queue
		succeeded := s.successes()
		during := s.offer(load*capacity, length, timeout, c.call)
		goodput := float64(s.successes()-succeeded) / capacity / length.Seconds()
		s.offer(capacity/2, 2*timeout, timeout, c.call)
		after := s.offer(capacity/2, timeFor(100), timeout, c.call).wait()

		t.Logf("goodput %.0f%%: %v", 100*goodput, during.wait())
		if goodput < 0.9 {
			t.Error("goodput is below 90% of capacity")
		}
		if during.shed < during.failed*9/10 {
			t.Error("less than 90% of the failures are safe to retry")
		}
		if after.quantile(0.5) > before.quantile(0.9)+work/4 {
			t.Errorf("two timeouts after the overload: %v\nbefore it: %v", after, before)
		}
	})
}

func TestOverloadKeepsGoodput(t *testing.T) {
	for name, c := range basicOverloads {
		t.Run(name, func(t *testing.T) { c.run(t, 3, 300) })
	}
}

func TestOverloadAtEveryLoad(t *testing.T) {
	testwait.LongOnly(t)
	for _, cases := range []map[string]overloadCase{basicOverloads, variedOverloads} {
		for name, c := range cases {
			for _, load := range []float64{1.1, 1.5, 3, 10} {
				t.Run(fmt.Sprint(name, "/", load), func(t *testing.T) { c.run(t, load, 3000) })
			}
		}
	}
}

func TestOverloadInsideAHandler(t *testing.T) {
	testwait.Heavy(t)
	overloadCase{call: sendTo("r0"), replicas: 1, limit: limitInHandler, timeout: 5 * time.Second}.run(t, 3, 0)
}

// The burst needs 96% of its timeout. Neither later calls nor the timeouts of a caller with a short deadline may
// cause it to be shed.
func TestBurstThatFitsLosesNothing(t *testing.T) {
	for name, c := range basicOverloads {
		t.Run(name, func(t *testing.T) {
			withService(t, 1, func(t *testing.T, s *service) {
				s.addReplicas(1, 4, constant(40*ms))
				s.offer(300, time.Second, 200*ms, c.call).wait()
				burst := s.burst(188, 2*time.Second, c.call)
				time.Sleep(20 * ms)
				s.offer(100, time.Second, 10*ms, c.call)
				s.offer(100, time.Second, 2*time.Second, c.call).wantNoFailure(t)
				burst.wantNoFailure(t)
			})
		})
	}
}

func TestBatchesThatFitLoseNothingAfterAnOverload(t *testing.T) {
	for _, to := range []string{"r0", "@api"} {
		withService(t, 1, func(t *testing.T, s *service) {
			var calls atomic.Int32
			s.addReplicas(1, 4, working(func() time.Duration { return 100*ms + time.Duration(calls.Add(1)%2)*900*ms }))
			if r := s.burst(60, 5*time.Second, sendTo(to)).wait(); r.shed == 0 {
				t.Errorf("got %v, want some calls shed", r)
			}
			for range 3 {
				s.burst(24, 5*time.Second, sendTo(to)).wantNoFailure(t)
			}
		})
	}
}

// Each call has its own queue at the sender, like the only call of a short-lived program.
func TestMemberShedsForSendersThatCannotSeeTheOverload(t *testing.T) {
	withService(t, 3, func(t *testing.T, s *service) {
		s.addReplicas(1, 1, constant(time.Second))
		r := s.offer(3, time.Minute, 5*time.Second, func(ctx context.Context, mail *unicast.Messenger, i int) error {
			return mail.Send(ctx, "@api", fmt.Sprint("user.", i), nil)
		}).wait()
		if len(r.latencies) < 54 || r.shed < r.failed*9/10 {
			t.Errorf("got %v, want at least 54 successes and 90%% of the failures shed", r)
		}
	})
}

func TestOverloadInBurstsKeepsGoodput(t *testing.T) {
	for _, period := range []time.Duration{200 * ms, 500 * ms, 800 * ms, time.Second} {
		t.Run(period.String(), func(t *testing.T) {
			withService(t, 1, func(t *testing.T, s *service) {
				s.addReplicas(1, 1, constant(40*ms))
				capacity, all := int(period/(40*ms)), new(tally)
				for range 20 {
					for i := range 3 * capacity {
						all.start(s.callers[0].Mail, time.Second, sendTo("r0"), i)
					}
					time.Sleep(period)
				}
				if len(all.wait().latencies) < 20*capacity*9/10 {
					t.Errorf("want at least 90%% of the capacity of %d calls, got %v", 20*capacity, all)
				}
			})
		})
	}
}

// Closed-loop callers keep a standing queue that fits within their timeout, so shedding must stop.
func TestSheddingStopsAfterAStall(t *testing.T) {
	for _, to := range []string{"r0", "@api"} {
		withService(t, 1, func(t *testing.T, s *service) {
			work := lasting(40 * ms)
			s.addReplicas(1, 1, working(func() time.Duration { return time.Duration(work.Load()) }))
			var failed atomic.Int64
			var callers sync.WaitGroup
			for range 18 {
				callers.Go(func() {
					for begun := time.Now(); time.Since(begun) < 25*time.Second; {
						failed.Add(int64(s.burst(1, time.Second, sendTo(to)).wait().failed))
					}
				})
			}
			time.Sleep(2 * time.Second)
			work.Store(int64(time.Hour))
			time.Sleep(3 * time.Second)
			work.Store(int64(40 * ms))
			time.Sleep(15 * time.Second)
			during := failed.Swap(0)
			callers.Wait()
			if during == 0 || failed.Load() > 0 {
				t.Errorf("%s: %d calls failed around the stall and %d long after it, want some and none", to, during, failed.Load())
			}
		})
	}
}

func TestOverloadStarvesNoCallWithoutADeadline(t *testing.T) {
	for _, to := range []string{"r0", "@api"} {
		withService(t, 1, func(t *testing.T, s *service) {
			s.addReplicas(1, 2, constant(40*ms))
			var flood sync.WaitGroup
			defer flood.Wait()
			flood.Go(func() { s.offer(250, 3*time.Second, 200*ms, sendTo(to)).wait() })
			for range 10 {
				begun := time.Now()
				if err := s.callers[0].Mail.Send(context.Background(), to, "get", nil); err != nil || time.Since(begun) > 300*ms {
					t.Errorf("%s: got %v after %v, want success within 300ms", to, err, time.Since(begun))
				}
			}
		})
	}
}

func TestSlowHandlerWithoutLimitFailsNoCall(t *testing.T) {
	for name, c := range basicOverloads {
		t.Run(name, func(t *testing.T) {
			withService(t, 1, func(t *testing.T, s *service) {
				s.addReplicas(1, 0, constant(time.Second))
				s.burst(400, 1100*ms, c.call).wantNoFailure(t)
				s.offer(400, time.Second, 1100*ms, c.call).wantNoFailure(t)
			})
		})
	}
}

func TestShedCallsAreReported(t *testing.T) {
	for to, limit := range map[string]string{"r0": "its limit of 2 slots", "@api": "no free slot at 1 of 1 members"} {
		withService(t, 1, func(t *testing.T, s *service) {
			var begun atomic.Int32
			s.addReplicas(1, 0, timed(2, lasting(time.Second), &begun))
			running := s.burst(2, time.Minute, sendTo(to))
			time.Sleep(100 * ms)
			r := s.burst(5, 200*ms, sendTo(to)).wait()
			running.wantNoFailure(t)
			wantUndelivered(t, r.lastErr, unicast.ErrBusy, limit)
			counted := s.callers[0].Mail.Stats().Shed + s.replicas[0].Mail.Stats().Shed
			if r.shed != 5 || counted != 5 || begun.Load() != 2 || !errors.Is(r.lastErr, context.DeadlineExceeded) {
				t.Errorf("%d handlers ran and %d calls were counted as shed, want 2 and 5: %v", begun.Load(), counted, r)
			}
		})
	}
}
