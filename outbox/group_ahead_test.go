package outbox_test

import (
	"context"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/parley-mesh/parley/outbox"
)

// countCommits counts the sender's commits without calling Stats, which would hurry them.
func (f *farm) countCommits() *atomic.Int64 {
	var n atomic.Int64
	outbox.BeforeCommit(f.front, func() error {
		n.Add(1)
		return nil
	})
	return &n
}

func TestAnIsolatedJobTakesOneCommitOnEachSide(t *testing.T) {
	onFarm(t, func(t *testing.T, f *farm) {
		const jobs = 10
		w := f.worker("w1", 1, takes(0))
		f.warmUp(1)
		out, inBefore := f.countCommits(), w.Inbox.Stats().Commits
		for _, body := range numbered("", jobs) {
			stored := time.Now()
			f.put("@workers", "job", body, outbox.Options{})
			time.Sleep(50 * time.Millisecond)
			if runs := f.ran(body); len(runs) != 1 || runs[0].begun.Sub(stored) > 2*time.Millisecond {
				t.Fatalf("runs of a job that was stored at %v = %v, want one without a delay", stored, runs)
			}
		}
		if in := w.Inbox.Stats().Commits - inBefore; out.Load() != jobs || in != jobs {
			t.Errorf("%d jobs took %d commits at the sender and %d at the worker, want one each", jobs, out.Load(), in)
		}
		time.Sleep(100 * time.Millisecond)
		if s := f.front.Stats(); s.Pending != 0 {
			t.Errorf("stats = %+v, want the last job removed although no other has followed", s)
		}
	})
}

func TestAnObserverDoesNotWaitForTheNextJob(t *testing.T) {
	poll := func(isDone func() bool) {
		for !isDone() {
			time.Sleep(time.Millisecond)
		}
	}
	for name, observe := range map[string]func(*farm, outbox.ID){
		"Flush": func(f *farm, _ outbox.ID) { f.flush(time.Minute) },
		"Wait":  func(f *farm, id outbox.ID) { f.wait(id) },
		"Stats": func(f *farm, _ outbox.ID) { poll(func() bool { return f.front.Stats().Pending == 0 }) },
		"Job": func(f *farm, id outbox.ID) {
			poll(func() bool {
				j, _ := f.front.Job(id)
				return j.State == outbox.JobDone
			})
		},
		"Show": func(f *farm, id outbox.ID) {
			poll(func() bool {
				_, err := f.front.Show(id)
				return err != nil
			})
		},
		"Counts": func(f *farm, _ outbox.ID) {
			poll(func() bool {
				counts, _ := f.front.Counts()
				return len(counts) == 0
			})
		},
		"List": func(f *farm, _ outbox.ID) {
			poll(func() bool {
				entries, _ := f.front.List("", outbox.ID{}, 1)
				return len(entries) == 0
			})
		},
	} {
		t.Run(name, func(t *testing.T) {
			onFarm(t, func(t *testing.T, f *farm) {
				f.worker("w1", 1, takes(5*time.Millisecond))
				for _, pause := range []time.Duration{0, 20 * time.Millisecond} { // before and after the job's end
					id := f.put("@workers", "job", "job", outbox.Options{})
					time.Sleep(pause)
					begun := time.Now()
					observe(f, id)
					if took := time.Since(begun); took > 15*time.Millisecond {
						t.Errorf("after a pause of %v, the job's end was seen after %v, want at most 15ms", pause, took)
					}
				}
			})
		})
	}
}

// putForSilentMember stores a job that is assigned to w1, which has stopped responding.
func (f *farm) putForSilentMember(opts outbox.Options) outbox.ID {
	f.worker("w1", 1, takes(0))
	f.warmUp(1)
	f.Cut("w1")
	return f.put("@workers", "job", "job", opts)
}

func TestAWrongGuessDoesNotDelayAJob(t *testing.T) {
	onFarm(t, func(t *testing.T, f *farm) {
		f.worker("w1", 1, takes(0))
		f.worker("w2", 1, takes(200*time.Millisecond))
		f.warmUp(4)
		f.Cut("w1")
		for _, body := range numbered("", 4) {
			id := f.put("@workers", "job", body, outbox.Options{Result: true})
			time.Sleep(100 * time.Millisecond)
			if e := f.show(id); e.Member != "w2" || e.Running.IsZero() {
				t.Errorf("entry = %+v, want it running at w2", e)
			}
			f.wait(id)
			f.wantResult(id, "w2: "+body)
		}
		if s := f.front.Stats(); s.Lost+s.Failures+s.Unanswered > 0 {
			t.Errorf("stats = %+v, want no attempt at the silent member", s)
		}
	})
}

func TestAnUnsentJobIsNotAtAMember(t *testing.T) {
	onFarm(t, func(t *testing.T, f *farm) {
		id := f.putForSilentMember(outbox.Options{})
		if e := f.show(id); e.Member != "" || e.MaybeHandled {
			t.Errorf("entry = %+v, want no member and not MaybeHandled", e)
		}
		ctx, cancel := context.WithTimeout(t.Context(), 10*time.Millisecond)
		defer cancel()
		if e, err := f.front.Remove(ctx, id); err != nil || e.MaybeHandled || ctx.Err() != nil {
			t.Errorf("Remove = %+v, %v, want an immediate success without MaybeHandled", e, err)
		}
		f.Heal()
		time.Sleep(time.Minute)
		if runs := f.ran("job"); len(runs) > 0 {
			t.Errorf("the removed job ran: %v", runs)
		}
	})
}

func TestAnUnsentJobDoesNotDependOnItsMemberAfterARestart(t *testing.T) {
	for name, c := range map[string]struct {
		opts    outbox.Options
		restart func(*farm)
	}{
		"shutdown": {restart: func(f *farm) { f.restartFront(outbox.Config{}) }},
		"later crash": {restart: func(f *farm) {
			time.Sleep(300 * time.Millisecond)
			f.armFront()()
		}},
		"once": {opts: outbox.Options{Once: true}, restart: func(f *farm) { f.armFront()() }},
	} {
		t.Run(name, func(t *testing.T) {
			onFarm(t, func(t *testing.T, f *farm) {
				id := f.putForSilentMember(c.opts)
				f.Kill("w1")
				f.Heal()
				c.restart(f)
				if e := f.show(id); e.Member != "" || e.MaybeHandled {
					t.Errorf("entry = %+v, want no member and not MaybeHandled", e)
				}
				f.worker("w2", 1, takes(0))
				if runs := f.ran("job"); len(runs) != 1 {
					t.Errorf("runs = %v, want one", runs)
				}
			})
		})
	}
}

// Only the assignment on disk shows which member has a job that was sent without a second commit.
func TestACrashAfterSendingFindsTheMember(t *testing.T) {
	onFarm(t, func(t *testing.T, f *farm) {
		f.worker("w1", 1, takes(10*time.Second))
		f.worker("w2", 1, takes(10*time.Second))
		f.warmUp(2)
		commits := f.countCommits()
		f.put("@workers", "job", "job", outbox.Options{})
		time.Sleep(time.Second)
		if commits.Load() != 1 {
			t.Errorf("the running job took %d commits, want 1", commits.Load())
		}
		f.armFront()()
		f.flush(time.Minute)
		if runs := f.ran("job"); len(runs) != 1 {
			t.Errorf("runs = %v, want one", runs)
		}
	})
}

// The calls of Remove are spread over the time in which the job is reassigned, so that one shares that commit.
func TestRemoveSeesAReassignment(t *testing.T) {
	onFarm(t, func(t *testing.T, f *farm) {
		f.slowWorker("w1", 1, takes(0))
		f.slowWorker("w2", 64, takes(time.Second))
		time.Sleep(2 * time.Second)
		f.warmUp(4)
		f.Cut("w1")
		for i, body := range numbered("", 24) {
			id := f.put("@workers", "job", body, outbox.Options{})
			var other sync.WaitGroup
			other.Go(func() {
				for range 12 {
					f.put("nobody", "job", "keeps the disk busy", outbox.Options{})
				}
			})
			time.Sleep(time.Duration(i) * commitTime / 2)
			e, err := f.front.Remove(t.Context(), id)
			other.Wait()
			time.Sleep(50 * time.Millisecond)
			if runs := f.ran(body); err != nil || len(runs) > 0 && !e.MaybeHandled {
				t.Errorf("Remove = %+v, %v, and the job has the runs %v", e, err, runs)
			}
		}
	})
}

func TestAHandledJobDoesNotFillTheOutbox(t *testing.T) {
	onFarm(t, func(t *testing.T, f *farm) {
		f.restartFront(outbox.Config{MaxBytes: 2 << 20})
		f.worker("w1", 1, takes(0))
		for range 4 {
			f.put("@workers", "job", strings.Repeat("x", 1000<<10), outbox.Options{})
			time.Sleep(50 * time.Millisecond)
		}
		if runs := len(f.ran("")); runs != 4 {
			t.Errorf("got %d runs, want 4", runs)
		}
	})
}
