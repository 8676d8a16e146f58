package outbox_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/parley-mesh/parley/outbox"
	"github.com/parley-mesh/parley/unicast"
)

// crashable starts workers with 8 slots. A job whose body starts with "poison" kills its node after a second, and all
// other jobs run w. The returned function restarts killed nodes until the outbox is empty.
func (f *farm) crashable(w work, names ...string) (supervise func()) {
	return f.crashableAfter(time.Second, w, names...)
}

func (f *farm) crashableAfter(delay time.Duration, w work, names ...string) (supervise func()) {
	crashes := make(chan string, 100)
	start := func(name string) {
		var hasCrashed atomic.Bool
		f.worker(name, 8, func(ctx context.Context, m unicast.Message) error {
			if !strings.HasPrefix(string(m.Body), "poison") {
				return w(ctx, m)
			}
			if takes(delay)(ctx, m) == nil && !hasCrashed.Swap(true) {
				crashes <- name
			}
			return takes(time.Hour)(ctx, m)
		})
	}
	for _, name := range names {
		start(name)
	}
	return func() {
		for i := 0; i < 600 && f.front.Stats().Pending > 0; i++ {
			select {
			case name := <-crashes:
				f.Kill(name)
				start(name)
			case <-time.After(time.Second):
			}
		}
		f.flush(time.Second)
	}
}

// crashAndRerun kills w1, the only worker, and returns once its replacement is running the same jobs. Another crash
// then isolates those jobs.
func (f *farm) crashAndRerun(slots int) {
	f.t.Helper()
	time.Sleep(time.Second)
	running := len(f.ran(""))
	f.Kill("w1")
	f.worker("w1", slots, takes(time.Hour))
	time.Sleep(3 * time.Second)
	if runs := f.ran(""); len(runs) != 2*running {
		f.t.Fatalf("%d jobs were interrupted, want each to run twice; runs: %v", running, runs)
	}
}

func TestOnlyTheJobThatCrashesItsNodeIsCharged(t *testing.T) {
	for _, names := range [][]string{{"w1"}, {"w1", "w2", "w3"}} {
		t.Run(fmt.Sprint(len(names)), func(t *testing.T) {
			onFarm(t, func(t *testing.T, f *farm) {
				supervise := f.crashable(takes(4*time.Second), names...)
				poison := f.put("@workers", "job", "poison", outbox.Options{Attempts: 2})
				f.put("@workers", "job", "once", outbox.Options{Once: true})
				var good []outbox.ID
				for i := range 20 {
					good = append(good, f.put("@workers", "job", fmt.Sprint(i), outbox.Options{Attempts: 1}))
				}
				supervise()
				for _, id := range good {
					if j := f.wait(id); j.State != outbox.JobDone || j.Attempts != 0 {
						t.Errorf("good job = %+v, want JobDone with Attempts 0", j)
					}
				}
				if e := f.show(poison); e.Attempts != 2 || !e.MaybeHandled || len(f.ran("poison")) != 4 || len(f.ran("once")) != 1 {
					t.Errorf("poison ran %v and once ran %v, want 4 runs and 1; entry = %+v, want Attempts 2 and MaybeHandled", f.ran("poison"), f.ran("once"), e)
				}

				// The dead letter is still isolated when it is retried, even after a restart of the sender.
				f.restartFront(outbox.Config{})
				f.put("@workers", "job", "later", outbox.Options{})
				if _, err := f.front.Retry(t.Context(), poison); err != nil {
					t.Fatal(err)
				}
				supervise()
				if len(f.ran("later")) != 1 || len(f.ran("poison")) != 6 {
					t.Errorf("later ran %v and poison ran %v, want 1 run and 6", f.ran("later"), f.ran("poison"))
				}
			})
		})
	}
}

// suspectBehindLongJob leaves w2 running the job "long", while the job "suspect" needs to run alone there.
func suspectBehindLongJob(f *farm, long time.Duration) outbox.ID {
	f.worker("w1", 1, takes(time.Hour))
	id := f.put("@workers", "job", "suspect", outbox.Options{Attempts: 1})
	f.crashAndRerun(1)
	f.worker("w2", 4, func(ctx context.Context, m unicast.Message) error {
		if string(m.Body) == "long" {
			return takes(long)(ctx, m)
		}
		return nil
	})
	f.put("@workers", "job", "long", outbox.Options{})
	time.Sleep(time.Second)
	f.Kill("w1")
	for i := 0; i < 120 && f.show(id).Member != "w2"; i++ {
		time.Sleep(time.Second)
	}
	time.Sleep(time.Second)
	return id
}

func TestIsolationStarvesNoJob(t *testing.T) {
	onFarm(t, func(t *testing.T, f *farm) {
		id := suspectBehindLongJob(f, 4*time.Minute)
		f.put("@workers", "job", "short", outbox.Options{})
		time.Sleep(40 * time.Second)
		if len(f.ran("short")) != 1 || len(f.ran("suspect")) != 2 {
			t.Fatalf("runs during the long job = %v, want short once and suspect twice", f.ran(""))
		}
		for i := 0; i < 20 && len(f.ran("suspect")) == 2; i++ { // keep the worker busy with overlapping jobs
			f.put("@workers", "job", "long", outbox.Options{})
			time.Sleep(90 * time.Second)
		}
		if len(f.ran("suspect")) != 3 {
			t.Errorf("the suspect did not run exactly three times: %+v", f.show(id))
		}
	})
}

func TestSuspectsLeaveAMemberForOtherJobs(t *testing.T) {
	onFarm(t, func(t *testing.T, f *farm) {
		f.worker("w1", 4, takes(time.Hour))
		for _, topic := range []string{"a", "a", "b"} {
			f.put("@workers", topic, "suspect", outbox.Options{})
		}
		f.crashAndRerun(4)
		f.worker("w2", 4, takes(time.Hour))
		f.Kill("w1")
		f.worker("w1", 4, takes(time.Hour))
		time.Sleep(20 * time.Second) // the first isolation has not expired yet
		f.put("@workers", "a", "ordinary", outbox.Options{})
		time.Sleep(5 * time.Second)
		if len(f.ran("ordinary")) != 1 || len(f.ran("suspect")) != 7 {
			t.Errorf("runs = %v, want ordinary once and suspect 7 times", f.ran(""))
		}
	})
}

func TestSuspectIsNotChargedWhileItWaits(t *testing.T) {
	onFarm(t, func(t *testing.T, f *farm) {
		id := suspectBehindLongJob(f, time.Hour)
		f.Kill("w2")
		f.worker("w2", 4, takes(0))
		if j := f.wait(id); j.State != outbox.JobDone {
			t.Errorf("got %+v, want JobDone", j)
		}
	})
}

func TestSuspectThatDefersItselfIsNoLongerIsolated(t *testing.T) {
	onFarm(t, func(t *testing.T, f *farm) {
		f.worker("w1", 2, takes(time.Hour))
		f.put("@workers", "defers", "suspect", outbox.Options{})
		f.crashAndRerun(2)
		f.Kill("w1")
		f.worker("w1", 2, func(ctx context.Context, m unicast.Message) error {
			if m.Topic == "defers" {
				return outbox.ErrNotNow
			}
			return takes(time.Hour)(ctx, m)
		})
		time.Sleep(10 * time.Second)
		f.putJobs(1)
		time.Sleep(time.Second)
		before := len(f.ran("suspect"))
		time.Sleep(10 * time.Second)
		if len(f.ran("suspect")) == before {
			t.Error("the job does not run alongside another")
		}
	})
}

func TestRetriedDeadLetterWaitsForItsOldHandler(t *testing.T) {
	onFarm(t, func(t *testing.T, f *farm) {
		f.worker("w1", 2, takes(4*time.Minute))
		id := f.put("@workers", "job", "slow", outbox.Options{Once: true})
		time.Sleep(time.Second)
		f.Cut("w1")
		f.flush(2 * time.Minute)
		f.Heal()
		if _, err := f.front.Retry(t.Context(), id); err != nil {
			t.Fatal(err)
		}
		f.flush(10 * time.Minute)
		if runs := f.ran("slow"); len(runs) != 2 || runs[1].begun.Sub(runs[0].begun) < 4*time.Minute || runs[0].id == runs[1].id {
			t.Errorf("runs = %v, want 2 with different IDs, at least 4m apart", runs)
		}
	})
}

func TestMaybeHandledOutlastsLaterFailures(t *testing.T) {
	onFarm(t, func(t *testing.T, f *farm) {
		f.worker("w1", 1, func(_ context.Context, m unicast.Message) error {
			if m.Topic == "unreported" && len(f.ran(string(m.Body))) == 1 {
				return fmt.Errorf("its process died: %w", unicast.ErrNoResult)
			}
			return errors.New("no good")
		})
		var ids []outbox.ID
		for _, to := range []string{"w1", "@workers"} {
			for _, topic := range []string{"unreported", "reported"} {
				ids = append(ids, f.put(to, topic, to+topic, outbox.Options{Attempts: 2}))
			}
		}
		f.flush(time.Minute)
		f.restartFront(outbox.Config{})
		for _, id := range ids {
			if e := f.show(id); e.Reason != outbox.Failed || e.MaybeHandled != (e.Topic == "unreported") {
				t.Errorf("got %+v, want Failed, with MaybeHandled only for the unreported topic", e)
			}
		}
	})
}

func TestMessageThatExpiresAfterItsNodeCrashedMayBeHandled(t *testing.T) {
	onFarm(t, func(t *testing.T, f *farm) {
		f.worker("w1", 1, takes(time.Hour))
		id := f.put("w1", "job", "x", outbox.Options{TTL: 5 * time.Second})
		time.Sleep(3 * time.Second)
		f.Kill("w1")
		time.Sleep(3 * time.Second)
		f.worker("w1", 1, takes(0))
		f.flush(time.Minute)
		if e := f.show(id); !e.MaybeHandled {
			t.Errorf("got %+v, want MaybeHandled", e)
		}
	})
}

func TestGroupCountsOnlySuccessAsHandled(t *testing.T) {
	onFarm(t, func(t *testing.T, f *farm) {
		results := map[string]error{"done": nil, "never": outbox.ErrNever, "later": outbox.NotNowFor(time.Hour)}
		w1 := f.worker("w1", 3, func(_ context.Context, m unicast.Message) error { return results[m.Topic] })
		for topic := range results {
			f.put("@workers", topic, topic, outbox.Options{})
		}
		time.Sleep(time.Second)
		if s := w1.Mail.GroupStats()["@workers"]; s.Handled != 1 || s.Failed != 1 {
			t.Errorf("stats = %+v, want Handled 1 and Failed 1", s)
		}
	})
}

func TestFailedOnceJobMayBeHandled(t *testing.T) {
	onFarm(t, func(t *testing.T, f *farm) {
		f.worker("w1", 1, func(context.Context, unicast.Message) error { return errors.New("charged, but not recorded") })
		id := f.put("@workers", "job", "order", outbox.Options{Once: true})
		if job := f.wait(id); job.State != outbox.JobFailed || !job.MaybeHandled {
			t.Errorf("got %+v, want JobFailed with MaybeHandled", job)
		}
	})
}
