package scenarios

import (
	"cmp"
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/internal/wiring"
	"github.com/parley-mesh/parley/parleytest"
	"github.com/parley-mesh/parley/unicast"
)

// This file tests backlogs that no queue of Parley can see: in a connection, or inside a handler.

// backlogCase is a service whose bottleneck is its link or, if rate is 0, a pool inside its handler. Zero fields
// default to one caller, one replica called by name, one topic, a pool of 4, 40 ms of work and a timeout of 1 s.
type backlogCase struct {
	rate           int64 // bits per second
	request, reply int   // bytes

	pool         int
	work         time.Duration
	isLongTailed bool
	ignoresCtx   bool

	to                string
	callers, replicas int
	topic             func(i int) string
	timeout           time.Duration
	hasNoDeadline     bool // the timeout is the default of Config.Timeout
	isAsync           bool
}

func topicsOf(format string, n int) func(int) string {
	return func(i int) string { return fmt.Sprintf(format, i%n) }
}

var basicBacklogs = map[string]backlogCase{
	"requests":          {rate: 1e6, request: 2 << 10},
	"replies":           {rate: 1e6, reply: 2 << 10},
	"group":             {rate: 1e6, request: 2 << 10, to: "@api"},
	"async":             {rate: 1e6, request: 2 << 10, isAsync: true},
	"unique topics":     {rate: 1e6, request: 2 << 10, topic: topicsOf("%d", 1e9)},
	"pool":              {pool: 2},
	"pool, ten callers": {callers: 10},
	"mutex":             {pool: 1, work: 20 * ms, ignoresCtx: true},
}

var variedBacklogs = map[string]backlogCase{
	"1 KiB requests":          {rate: 2e6, request: 1 << 10},
	"1 KiB replies":           {rate: 2e6, reply: 1 << 10},
	"16 KiB requests":         {rate: 10e6, request: 16 << 10},
	"16 KiB replies":          {rate: 10e6, reply: 16 << 10},
	"16 KiB, async group":     {rate: 10e6, request: 16 << 10, to: "@api", isAsync: true},
	"256 KiB to a group":      {rate: 20e6, request: 256 << 10, to: "@api", timeout: 5 * time.Second},
	"1 MiB requests":          {rate: 20e6, request: 1 << 20, timeout: 5 * time.Second},
	"1 MiB replies":           {rate: 20e6, reply: 1 << 20, timeout: 5 * time.Second},
	"1 MiB, async":            {rate: 20e6, request: 1 << 20, timeout: 5 * time.Second, isAsync: true},
	"link, short timeout":     {rate: 10e6, request: 1 << 10, timeout: 50 * ms},
	"link, no deadline":       {rate: 2e6, request: 16 << 10, hasNoDeadline: true},
	"link, 10 topics":         {rate: 10e6, request: 16 << 10, topic: topicsOf("t%d", 10)},
	"link, 200 topics":        {rate: 10e6, reply: 16 << 10, topic: topicsOf("t%d", 200)},
	"link, unique in family":  {rate: 10e6, request: 32 << 10, topic: topicsOf("user.%d", 1e9)},
	"pool, short timeout":     {work: 4 * ms, timeout: 50 * ms},
	"pool, no deadline":       {hasNoDeadline: true},
	"pool, ten, long timeout": {callers: 10, timeout: 10 * time.Second},
	"pool, ten, short":        {callers: 10, work: 4 * ms, timeout: 50 * ms},
	"pool, long tail":         {isLongTailed: true},
	"pool, twenty callers":    {callers: 20},
	"pool, ten, long tail":    {callers: 10, isLongTailed: true},
	"pool, group":             {to: "@api", replicas: 3},
	"pool, async group":       {to: "@api", replicas: 3, isAsync: true},
	"pool, unique topics":     {topic: topicsOf("user.%d", 1e9)},
	"mutex, ten callers":      {callers: 10, pool: 1, work: 10 * ms, ignoresCtx: true},
}

// pooled returns a handler that runs h with one of n database connections.
func pooled(n int, ignoresCtx bool, h unicast.Handler) unicast.Handler {
	pool := make(chan struct{}, n)
	return unicast.HandlerFunc(func(ctx context.Context, m unicast.Message) ([]byte, error) {
		if ignoresCtx {
			ctx = context.WithoutCancel(ctx)
		}
		select {
		case pool <- struct{}{}:
		case <-ctx.Done():
			return nil, ctx.Err()
		}
		defer func() { <-pool }()
		return h.Handle(ctx, m)
	})
}

// start adds the replicas, and returns their capacity in calls per second.
func (c backlogCase) start(s *service) float64 {
	if c.rate > 0 {
		reply := make([]byte, c.reply)
		s.addReplicas(1, 0, unicast.HandlerFunc(func(context.Context, unicast.Message) ([]byte, error) { return reply, nil }))
		s.SetLinks(parleytest.Link{Rate: c.rate, RoundTrip: 10 * ms, Buffer: 20 * ms})
		const envelope = 60
		return float64(c.rate) / 8 / float64(c.request+c.reply+envelope)
	}
	pool, work, replicas := cmp.Or(c.pool, 4), cmp.Or(c.work, 40*ms), max(c.replicas, 1)
	h := constant(work)
	if c.isLongTailed {
		h = longTailed(work)
	}
	for range replicas {
		s.addReplicas(1, 0, pooled(pool, c.ignoresCtx, h))
	}
	return float64(replicas*pool) / work.Seconds()
}

func (c backlogCase) call(answered *atomic.Int64) callFunc {
	to, body := cmp.Or(c.to, "r0"), make([]byte, c.request)
	var calls atomic.Int64
	return func(ctx context.Context, mail *unicast.Messenger, _ int) (err error) {
		topic := "get"
		if c.topic != nil {
			topic = c.topic(int(calls.Add(1)))
		}
		deadline, _ := ctx.Deadline()
		if c.hasNoDeadline {
			ctx = context.Background()
		}
		done := make(errorSink, 1)
		if c.isAsync && friend.Of(mail).Start(context.Background(), new(wiring.Call), codec.KindRequest, to, topic, body, time.Until(deadline), wiring.CallOptions{}, done, nil) {
			err = <-done
		} else {
			_, err = mail.Request(ctx, to, topic, body)
		}
		if err == nil {
			answered.Add(1)
		}
		return err
	}
}

// run offers load times the capacity, measures the given number of timeouts, and then checks the recovery.
func (c backlogCase) run(t *testing.T, load float64, timeouts time.Duration) {
	timeout := cmp.Or(c.timeout, time.Second)
	if c.hasNoDeadline {
		timeout = 10 * time.Second
	}
	withService(t, max(c.callers, 1), func(t *testing.T, s *service) {
		var answered atomic.Int64
		capacity, call, length := c.start(s), c.call(&answered), timeouts*timeout

		onset := s.offer(load*capacity, 2*timeout+time.Duration(float64(timeout)/(load-1)), timeout, call)
		answered.Store(0)
		during := s.offer(load*capacity, length, timeout, call)
		goodput := float64(answered.Load()) / capacity / length.Seconds()
		s.offer(capacity/2, 2*timeout, timeout, call)
		after := s.offer(capacity/2, 2*timeout, timeout, call).wait()

		t.Logf("goodput %.0f%%, %d unknown at the onset: %v", 100*goodput, onset.wait().failed-onset.shed, during.wait())
		if goodput < 0.9 {
			t.Error("goodput is below 90% of capacity")
		}
		if unknown := during.failed - during.shed; unknown > (during.failed+len(during.latencies))/20 {
			t.Errorf("%d failures are not safe to retry, want at most 5%% of the calls", unknown)
		}
		if after.failed > len(after.latencies)/50 || after.quantile(0.5) > timeout/3 {
			t.Errorf("two timeouts after the overload: %v", after)
		}
	})
}

func TestBacklogKeepsGoodput(t *testing.T) {
	for name, c := range basicBacklogs {
		t.Run(name, func(t *testing.T) { c.run(t, 2, 4) })
	}
}

func TestBacklogAtEveryLoad(t *testing.T) {
	testwait.LongOnly(t)
	for _, cases := range []map[string]backlogCase{basicBacklogs, variedBacklogs} {
		for name, c := range cases {
			for _, load := range []float64{1.2, 2} {
				timeouts := 10 * time.Second / cmp.Or(c.timeout, time.Second)
				if c.hasNoDeadline {
					timeouts = 0
				}
				t.Run(fmt.Sprint(name, "/", load), func(t *testing.T) { c.run(t, load, min(max(timeouts, 6), 60)) })
			}
		}
	}
}

// Each sender sees the others' backlog, and must not come to accept it as the handler's normal time.
func TestSharedBacklogKeepsGoodputForLong(t *testing.T) {
	testwait.LongOnly(t)
	backlogCase{callers: 30}.run(t, 2, 300)
}

// bimodal returns a handler that needs 900 ms for a share of its calls, and 5 ms for the others.
func bimodal(slowShare float64) unicast.Handler {
	var mu sync.Mutex
	random := testwait.Rand("bimodal")
	return working(func() time.Duration {
		mu.Lock()
		defer mu.Unlock()
		if random.Float64() < slowShare {
			return 900 * ms
		}
		return 5 * ms
	})
}

func TestBimodalHandlerIsNotThrottled(t *testing.T) {
	for _, slowShare := range []float64{0.1, 0.5, 0.9} {
		for _, rate := range []float64{5, 30, 200} {
			t.Run(fmt.Sprint(slowShare, "/", rate), func(t *testing.T) {
				withService(t, 1, func(t *testing.T, s *service) {
					s.addReplicas(1, 0, bimodal(slowShare))
					s.offer(rate, time.Duration(600/rate)*time.Second, time.Second, sendTo("r0")).wantNoFailure(t)
				})
			})
		}
	}
}

func TestHandlerThatBecomesSlowerIsNotThrottled(t *testing.T) {
	for _, rate := range []float64{5, 30, 200} {
		t.Run(fmt.Sprint(rate), func(t *testing.T) {
			withService(t, 1, func(t *testing.T, s *service) {
				work := lasting(10 * ms)
				s.addReplicas(1, 0, working(func() time.Duration { return time.Duration(work.Load()) }))
				s.offer(rate, time.Second, time.Second, sendTo("r0"))
				work.Store(int64(800 * ms))
				s.offer(rate, 5*time.Second, time.Second, sendTo("r0")).wantNoFailure(t)
			})
		})
	}
}

func TestHungTopicBlocksNoOtherAndRecovers(t *testing.T) {
	for name, topic := range map[string]func(int) string{
		"one topic":     topicsOf("render.job%d", 1),
		"ten topics":    topicsOf("job%d", 10),
		"unique topics": topicsOf("job.%d", 1e9),
	} {
		t.Run(name, func(t *testing.T) {
			withService(t, 1, func(t *testing.T, s *service) {
				work := lasting(10 * ms)
				job := working(func() time.Duration { return time.Duration(work.Load()) })
				s.addReplica(parley.Config{Handler: unicast.HandlerFunc(func(ctx context.Context, m unicast.Message) ([]byte, error) {
					if m.Topic == "render.status" {
						return nil, nil
					}
					return job.Handle(ctx, m)
				})})
				call := backlogCase{topic: topic}.call(new(atomic.Int64))
				s.offer(100, time.Second, time.Second, call)
				work.Store(int64(time.Hour))
				s.offer(100, 3*time.Second, time.Second, call)
				hung := s.offer(100, 2*time.Second, time.Second, call)
				status := backlogCase{topic: func(int) string { return "render.status" }}.call(new(atomic.Int64))
				s.burst(50, 100*ms, status).wantNoFailure(t)
				s.offer(100, 3*time.Second, time.Second, call)
				work.Store(int64(10 * ms))
				s.offer(100, time.Second, time.Second, call)
				s.offer(100, time.Second, time.Second, call).wantNoFailure(t)
				if hung.wait().shed < hung.failed/4 {
					t.Errorf("while the handler hung: %v; want many calls shed", hung)
				}
			})
		})
	}
}

// The burst needs 90% of its timeout.
func TestBurstOnIdleLinkLosesNothing(t *testing.T) {
	withService(t, 1, func(t *testing.T, s *service) {
		c := basicBacklogs["requests"]
		capacity, call := c.start(s), c.call(new(atomic.Int64))
		s.offer(2*capacity, 3*time.Second, time.Second, call).wait()
		for _, pause := range []time.Duration{3 * time.Second, 0, 100 * ms} {
			time.Sleep(pause)
			s.burst(int(0.9*capacity), time.Second, call).wantNoFailure(t)
		}
	})
}
