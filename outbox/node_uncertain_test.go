package outbox_test

import (
	"strings"
	"testing"
	"time"

	"github.com/parley-mesh/parley/outbox"
)

func TestMessageThatCrashesItsNodeUsesItsAttempts(t *testing.T) {
	onFarm(t, func(t *testing.T, f *farm) {
		before := f.put("w1", "job", "before", outbox.Options{Attempts: 1})
		first := f.put("w1", "job", "poison 1", outbox.Options{Attempts: 2})
		second := f.put("w1", "job", "poison 2", outbox.Options{Attempts: 1})
		after := f.put("w1", "job", "after", outbox.Options{Attempts: 1})
		f.crashable(takes(0), "w1")()
		for _, id := range []outbox.ID{before, after} {
			if j := f.wait(id); j.State != outbox.JobDone || j.Attempts != 0 {
				t.Errorf("good job = %+v, want JobDone with Attempts 0", j)
			}
		}
		for id, attempts := range map[outbox.ID]int{first: 2, second: 1} {
			if e := f.show(id); e.Reason != outbox.Failed || e.Attempts != attempts || !e.MaybeHandled || !strings.Contains(e.Text, "crashed") {
				t.Errorf("got %+v, want a dead letter with MaybeHandled after %d crashes", e, attempts)
			}
		}
		if runs := f.ran("poison 1"); len(runs) != 4 {
			t.Errorf("the first poison ran %v, want 4 runs", runs)
		}
	})
}

func TestMessageThatCrashesItsNodeUsesTheDefaultAttempts(t *testing.T) {
	onFarm(t, func(t *testing.T, f *farm) {
		f.restartFront(outbox.Config{RetryFor: 200 * time.Millisecond})
		poison := f.put("w1", "job", "poison", outbox.Options{})
		f.put("w1", "job", "after", outbox.Options{})
		f.crashable(takes(0), "w1")()
		if e := f.show(poison); e.Reason != outbox.Failed || len(f.ran("after")) != 1 {
			t.Errorf("got %+v and runs %v, want a dead letter, and the next message handled", e, f.ran(""))
		}
	})
}

func TestUnrelatedCrashAndPartitionsUseNoAttempt(t *testing.T) {
	onFarm(t, func(t *testing.T, f *farm) {
		f.worker("w1", 1, takes(time.Hour))
		id := f.put("w1", "job", "x", outbox.Options{Attempts: 1})
		time.Sleep(3 * time.Second)
		f.Kill("w1")
		f.worker("w1", 1, takes(5*time.Minute))
		for range 4 {
			f.Cut("w1")
			time.Sleep(40 * time.Second)
			f.Heal()
			time.Sleep(20 * time.Second)
		}
		if j := f.wait(id); j.State != outbox.JobDone || j.Attempts != 0 {
			t.Errorf("got %+v, want JobDone with Attempts 0", j)
		}
	})
}
