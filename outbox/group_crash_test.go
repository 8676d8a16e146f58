package outbox_test

import (
	"context"
	"errors"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/wiring"
	"github.com/parley-mesh/parley/outbox"
	"github.com/parley-mesh/parley/unicast"
)

type attemptLog struct {
	mu   sync.Mutex
	seen []int
}

// before wraps w so that it first records the attempt number.
func (l *attemptLog) before(w work) work {
	return func(ctx context.Context, m unicast.Message) error {
		l.mu.Lock()
		l.seen = append(l.seen, parley.Attempt(ctx))
		l.mu.Unlock()
		return w(ctx, m)
	}
}

func (l *attemptLog) want(t *testing.T, attempts ...int) {
	t.Helper()
	l.mu.Lock()
	defer l.mu.Unlock()
	if !slices.Equal(l.seen, attempts) {
		t.Errorf("the handlers saw the attempts %v, want %v", l.seen, attempts)
	}
}

func returns(errs ...error) work {
	return func(context.Context, unicast.Message) (err error) {
		if len(errs) > 0 {
			err, errs = errs[0], errs[1:]
		}
		return err
	}
}

func TestJobsRunConcurrentlyAfterTheirFirstCrash(t *testing.T) {
	onFarm(t, func(t *testing.T, f *farm) {
		const slots = 32
		f.worker("w1", slots, takes(time.Hour))
		f.putJobs(3 * slots)
		time.Sleep(time.Second)
		f.Kill("w1")
		f.worker("w1", slots, takes(3*time.Second))
		f.flush(12 * time.Second)
	})
}

func TestIsolatedJobsAreCounted(t *testing.T) {
	onFarm(t, func(t *testing.T, f *farm) {
		wantIsolated := func(when string, want uint64) {
			t.Helper()
			if got := f.backlog().Isolated; got != want {
				t.Errorf("%d jobs are isolated %s, want %d", got, when, want)
			}
		}
		f.worker("w1", 4, takes(time.Hour))
		f.putJobs(2)
		last := f.put("@workers", "job", "last", outbox.Options{})
		f.crashAndRerun(4)
		wantIsolated("after one crash", 0)

		f.Kill("w1")
		f.worker("w1", 4, takes(20*time.Second))
		time.Sleep(5 * time.Second)
		wantIsolated("after two crashes", 3)
		if at := friend.Of(f.front).GroupCounts()[0].IsolatedAt; !slices.Equal(at, []string{"w1"}) {
			t.Errorf("the isolating workers are %v, want w1", at)
		}

		f.restartFront(outbox.Config{})
		time.Sleep(time.Second)
		wantIsolated("after a restart of the sender", 3)

		if _, err := f.front.Remove(t.Context(), last); err != nil {
			t.Fatal(err)
		}
		wantIsolated("after a removal", 2)
		f.put("@workers", "job", "ordinary", outbox.Options{})
		for i := 0; i < 300 && f.front.Stats().Pending > 1; i++ {
			time.Sleep(time.Second)
		}
		f.flush(time.Minute)
		wantIsolated("at the end", 0)
	})
}

func TestAttemptCountsEveryStart(t *testing.T) {
	toBoth(t, func(t *testing.T, f *farm, to string) {
		var log attemptLog
		f.worker("w1", 1, log.before(takes(time.Hour)))
		id := f.put(to, "job", "charge", outbox.Options{Attempts: 2})
		time.Sleep(5 * time.Second)

		f.Kill("w1")
		w1 := f.worker("w1", 1, log.before(takes(time.Hour)))
		time.Sleep(10 * time.Second)

		_ = shutdown(t, w1, 5*time.Second) // the error reports the interrupted handler
		f.worker("w1", 1, log.before(returns(wiring.ErrInterrupted, outbox.ErrNotNow, errors.New("no good"))))
		if j := f.wait(id); j.State != outbox.JobDone || j.Attempts != 1 {
			t.Errorf("got %+v, want JobDone with Attempts 1", j)
		}
		log.want(t, 1, 2, 3, 4, 4, 5)
	})
}

func TestAttemptContinuesAfterARetryAndARestart(t *testing.T) {
	toBoth(t, func(t *testing.T, f *farm, to string) {
		var log attemptLog
		f.worker("w1", 1, log.before(returns(wiring.ErrInterrupted, errors.New("no good"), outbox.NotNowFor(time.Hour))))
		id := f.put(to, "job", "charge", outbox.Options{Attempts: 2})
		time.Sleep(10 * time.Second)
		f.Stop("w1")
		f.retry(id)
		f.restartFront(outbox.Config{})
		f.worker("w1", 1, log.before(returns(errors.New("no good"))))
		if j := f.wait(id); j.State != outbox.JobDone {
			t.Errorf("got %+v, want JobDone", j)
		}
		log.want(t, 1, 2, 3, 3, 4)
	})
}

func TestShutdownOfAListenerUsesNoAttempt(t *testing.T) {
	toBoth(t, func(t *testing.T, f *farm, to string) {
		f.worker("w1", 1, returns(slices.Repeat([]error{wiring.ErrInterrupted}, 10)...))
		if j := f.wait(f.put(to, "job", "report", outbox.Options{Attempts: 1})); j.State != outbox.JobDone || j.Attempts != 0 {
			t.Errorf("got %+v, want JobDone with Attempts 0", j)
		}
	})
}

func TestShutdownOfAListenerDoesNotRepeatAOnceJob(t *testing.T) {
	onFarm(t, func(t *testing.T, f *farm) {
		f.worker("w1", 1, returns(wiring.ErrInterrupted))
		j := f.wait(f.put("@workers", "job", "charge", outbox.Options{Once: true}))
		if j.State != outbox.JobFailed || j.Reason != outbox.Failed || !j.MaybeHandled || len(f.ran("")) != 1 {
			t.Errorf("got %d runs and %+v, want 1 run and JobFailed with MaybeHandled", len(f.ran("")), j)
		}
	})
}

func TestJobThatAlwaysShutsItsWorkerDownFails(t *testing.T) {
	toBoth(t, func(t *testing.T, f *farm, to string) {
		f.worker("w1", 1, func(context.Context, unicast.Message) error { return wiring.ErrInterrupted })
		j := f.wait(f.put(to, "job", "poison", outbox.Options{Attempts: 1}))
		if runs := len(f.ran("")); j.State != outbox.JobFailed || !j.MaybeHandled || runs <= 20 || runs > 23 {
			t.Errorf("got %d runs and %+v, want 21 to 23 runs and JobFailed with MaybeHandled", runs, j)
		}
	})
}
