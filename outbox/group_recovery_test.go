package outbox_test

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/parley-mesh/parley/outbox"
	"github.com/parley-mesh/parley/unicast"
)

func TestHungSuspectReleasesItsWorker(t *testing.T) {
	onFarm(t, func(t *testing.T, f *farm) {
		f.worker("w1", 8, takes(time.Hour))
		for i := range 4 {
			f.put("@workers", "job", fmt.Sprint(i), outbox.Options{})
		}
		f.crashAndRerun(8)
		f.Kill("w1")
		f.worker("w1", 8, func(ctx context.Context, m unicast.Message) error {
			if len(f.ran("")) == 9 { // the first isolated job hangs
				return takes(time.Hour)(ctx, m)
			}
			return nil
		})
		time.Sleep(15 * time.Second)
		f.put("@workers", "job", "ordinary", outbox.Options{})
		time.Sleep(5 * time.Second)
		if n := f.front.Stats().Pending; n != 5 {
			t.Errorf("%d jobs are pending during the isolation, want 5", n)
		}
		time.Sleep(25 * time.Second)
		if n := f.front.Stats().Pending; n != 1 {
			t.Errorf("%d jobs are pending after the isolation, want 1", n)
		}
	})
}

func TestLateCrashIsChargedOnlyToItsCause(t *testing.T) {
	for _, crashAfter := range []time.Duration{time.Second, 40 * time.Second} {
		onFarm(t, func(t *testing.T, f *farm) {
			supervise := f.crashableAfter(crashAfter, takes(45*time.Second), "w1")
			ids := make(map[string]outbox.ID)
			for _, body := range []string{"a", "poison", "b", "c"} {
				ids[body] = f.put("@workers", "job", body, outbox.Options{Attempts: 1})
			}
			supervise()
			for body, id := range ids {
				if j := f.wait(id); (j.State == outbox.JobDone) == (body == "poison") || len(f.ran(body)) > 4 {
					t.Errorf("crash after %v: %s ran %d times, want at most 4 and only poison to fail: %+v", crashAfter, body, len(f.ran(body)), j)
				}
			}
		})
	}
}

func TestSuspectsRunBackToBack(t *testing.T) {
	onFarm(t, func(t *testing.T, f *farm) {
		const slots = 16
		f.worker("w1", slots, takes(time.Hour))
		for range slots {
			f.put("@workers", "job", "suspect", outbox.Options{})
		}
		f.crashAndRerun(slots)
		f.Kill("w1")
		f.worker("w1", slots, takes(2100*time.Millisecond)) // out of step with the periodic check for free slots
		f.putJobs(25 * slots)
		f.flush(5 * time.Minute)
		bursts, runs := 0, f.ran("")[2*slots:]
		for i, r := range runs {
			if r.body == "suspect" && (i == 0 || runs[i-1].body != "suspect") {
				bursts++
			}
		}
		if bursts < 3 || bursts > slots/2 {
			t.Errorf("%d suspects ran in %d bursts, want 3 to 8", slots, bursts)
		}
	})
}

func TestListExplainsIsolation(t *testing.T) {
	onFarm(t, func(t *testing.T, f *farm) {
		f.worker("w1", 1, takes(time.Hour))
		id := f.put("@workers", "job", "suspect", outbox.Options{})
		f.crashAndRerun(1)
		f.Kill("w1")
		cfg := f.config("w1")
		cfg.Handler = unicast.HandlerFunc(func(context.Context, unicast.Message) ([]byte, error) { return nil, nil })
		f.Start(cfg) // not in the group
		time.Sleep(20 * time.Second)
		if e := f.show(id); !strings.HasPrefix(e.Text, "waiting to run in isolation after a crash; w1: it restarted") {
			t.Errorf("got %+v, want a Text that explains the isolation", e)
		}
	})
}

func TestListKeepsTheReasonOfAHungJob(t *testing.T) {
	onFarm(t, func(t *testing.T, f *farm) {
		f.workerWith(outbox.InboxConfig{Concurrent: true}, func(context.Context, unicast.Message) error {
			switch len(f.ran("")) {
			case 1:
				return unicast.ErrNoResult
			case 2:
				return fmt.Errorf("%w: it is still running", outbox.ErrNotNow)
			}
			return fmt.Errorf("%w: %w", outbox.ErrNotNow, unicast.ErrBusy)
		})
		id := f.put("@workers", "job", "hung", outbox.Options{})
		for i := 0; i < 600 && len(f.ran("")) < 4; i++ {
			time.Sleep(100 * time.Millisecond)
		}
		f.Stop("w1")
		time.Sleep(time.Second)
		if e := f.show(id); e.Text != "w1: not now: it is still running" {
			t.Errorf("got %+v, want the Text \"w1: not now: it is still running\"", e)
		}
	})
}

func TestMaybeHandledSurvivesRetry(t *testing.T) {
	toBoth(t, func(t *testing.T, f *farm, to string) {
		f.worker("w1", 1, func(_ context.Context, m unicast.Message) error {
			if len(f.ran("")) == 1 {
				return unicast.ErrNoResult
			}
			return outbox.ErrNever
		})
		id := f.put(to, "job", "hung", outbox.Options{Attempts: 1})
		retry := func() {
			if _, err := f.front.Retry(t.Context(), id); err != nil {
				t.Fatal(err)
			}
		}
		f.wait(id)
		retry()
		if j := f.wait(id); !j.MaybeHandled || len(f.ran("")) != 2 {
			t.Errorf("got %d runs and %+v, want 2 runs and MaybeHandled", len(f.ran("")), j)
		}
		f.Stop("w1")
		time.Sleep(5 * time.Second)
		retry()
		if e, err := f.front.Remove(t.Context(), id); err != nil || !e.MaybeHandled {
			t.Errorf("Remove = %+v, %v, want MaybeHandled", e, err)
		}
	})
}
