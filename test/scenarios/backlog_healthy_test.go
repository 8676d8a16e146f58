package scenarios

import (
	"context"
	"sync"
	"testing"
	"time"

	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/unicast"
)

// This file tests workloads without a backlog that resemble one.

// withSleeper runs f with a replica that has no queue, and sleeps for the duration in each body.
func withSleeper(t *testing.T, f func(*testing.T, *service)) {
	withService(t, 1, func(t *testing.T, s *service) {
		s.addReplicas(1, 0, unicast.HandlerFunc(func(ctx context.Context, m unicast.Message) ([]byte, error) {
			work, _ := time.ParseDuration(string(m.Body))
			return constant(work).Handle(ctx, m)
		}))
		f(t, s)
	})
}

// sleepFor returns a call on topic whose handler takes between least and most.
func sleepFor(topic string, least, most time.Duration) callFunc {
	var mu sync.Mutex
	random := testwait.Rand(topic)
	return func(ctx context.Context, mail *unicast.Messenger, _ int) error {
		mu.Lock()
		work := least + time.Duration(random.Int64N(int64(most-least)+1))
		mu.Unlock()
		return mail.Send(ctx, "r0", topic, []byte(work.String()))
	}
}

// The quick call makes all later ones look late.
func TestHandlerWhoseTimeVariesIsNotThrottled(t *testing.T) {
	withSleeper(t, func(t *testing.T, s *service) {
		s.burst(1, time.Second, sleepFor("health", ms, ms)).wantNoFailure(t)
		report := sleepFor("report", time.Second, 4*time.Second)
		for range 4 {
			s.offer(100_000, ms, 5*time.Second, report).wantNoFailure(t)
		}
	})
	withSleeper(t, func(t *testing.T, s *service) {
		s.burst(1, time.Second, sleepFor("health", ms, ms)).wantNoFailure(t)
		get := sleepFor("get", 400*ms, 800*ms)
		s.offer(10, 10*time.Second, time.Second, get) // a call may have to wait until one has overtaken others
		if r := s.offer(10, time.Minute, time.Second, get).wait(); r.failed > len(r.latencies)/100 {
			t.Errorf("got %v, want at most 1%% failures", r)
		}
	})
}

func TestTopicRecoversFromTimeoutsBesideLongCalls(t *testing.T) {
	withSleeper(t, func(t *testing.T, s *service) {
		get := sleepFor("get", 10*ms, 10*ms)
		s.offer(20, time.Second, time.Second, get).wait()
		long := s.burst(2, 2*time.Minute, sleepFor("export", time.Minute, time.Minute))
		s.burst(3, time.Second, sleepFor("get", time.Hour, time.Hour)).wait()
		s.offer(20, 10*time.Second, time.Second, get).wantNoFailure(t)
		long.wantNoFailure(t)
	})
}

func TestImpatientCallersDoNotLimitPatientOnes(t *testing.T) {
	withSleeper(t, func(t *testing.T, s *service) {
		get := sleepFor("get", 2*time.Second, 2*time.Second)
		var impatient sync.WaitGroup
		impatient.Go(func() { s.offer(60, 10*time.Second, 50*ms, get).wait() })
		time.Sleep(time.Second)
		s.offer(100, 8*time.Second, 5*time.Second, get).wantNoFailure(t)
		impatient.Wait()
	})
}
