package outbox_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/outbox"
	"github.com/parley-mesh/parley/parleytest"
	"github.com/parley-mesh/parley/unicast"
)

const commitTime = 4 * time.Millisecond

// A slowDisk takes commitTime for each commit. The commit is lost if the disk has failed by then.
type slowDisk struct{ stalled, failed atomic.Bool }

func (d *slowDisk) commit() error {
	time.Sleep(commitTime)
	for d.stalled.Load() {
		time.Sleep(commitTime)
	}
	if d.failed.Load() {
		return errors.New("the disk has failed")
	}
	return nil
}

// slowFront makes the sender's disk slow, including after restarts.
func (f *farm) slowFront() {
	f.slow = true
	outbox.BeforeCommit(f.front, new(slowDisk).commit)
}

// slowWorker starts a worker whose handler uses no transaction, and slows down its disk and the sender's.
func (f *farm) slowWorker(name string, slots int, w work) (*parley.Node, *slowDisk) {
	cfg := f.config(name)
	cfg.Handler = unicast.Limit(slots, unicast.HandlerFunc(func(ctx context.Context, m unicast.Message) ([]byte, error) {
		f.noteRun(name, m)
		return nil, w(ctx, m)
	}))
	n, disk := f.Start(cfg), new(slowDisk)
	outbox.BeforeInboxCommit(n.Inbox, disk.commit)
	if !f.slow {
		f.slowFront()
	}
	if err := n.Enter("workers"); err != nil {
		f.t.Fatal(err)
	}
	return n, disk
}

func (f *farm) awaitRuns(key string, n int) {
	f.t.Helper()
	for end := time.Now().Add(time.Minute); len(f.ran(key)) < n; time.Sleep(time.Millisecond) {
		if time.Now().After(end) {
			f.t.Fatalf("%d runs of %q, want %d", len(f.ran(key)), key, n)
		}
	}
}

// cutPower kills a worker so that it loses the receipts that are not yet on disk.
func (f *farm) cutPower(name string, disk *slowDisk) {
	f.Cut(name)
	disk.failed.Store(true)
	f.Kill(name)
	f.Heal()
}

func TestWorkersDoNotWaitForDisk(t *testing.T) {
	for _, c := range []struct {
		slots int
		job   time.Duration
	}{{1, time.Millisecond}, {4, 10 * time.Millisecond}, {1, 60 * time.Millisecond}} {
		t.Run(fmt.Sprint(c.slots, " slots, ", c.job), func(t *testing.T) {
			onFarm(t, func(t *testing.T, f *farm) {
				const warm, jobs = 20, 100
				f.putJobs(warm + jobs + 1)
				f.slowWorker("w1", c.slots, takes(c.job))
				f.flush(time.Minute)
				runs := f.ran("")
				took, least := runs[warm+jobs].begun.Sub(runs[warm].begun), jobs*c.job/time.Duration(c.slots)
				if took > least*21/20 {
					t.Errorf("the jobs took %v of simulated time, want within 5%% of %v", took, least)
				}
				if c.slots == 1 && !slices.IsSortedFunc(runs, func(a, b run) int { return strings.Compare(a.body, b.body) }) {
					t.Errorf("the jobs began out of order: %v", runs)
				}
			})
		})
	}
}

func TestAStreamOfJobsSharesTheCommitsOfItsPuts(t *testing.T) {
	onFarm(t, func(t *testing.T, f *farm) {
		const jobs = 100
		w, _ := f.slowWorker("w1", 1, takes(100*time.Microsecond))
		time.Sleep(2 * time.Second)
		for range jobs {
			f.putJobs(1)
			time.Sleep(time.Millisecond)
		}
		f.flush(time.Minute)
		if out, in := f.front.Stats().Commits, w.Inbox.Stats().Commits; out > jobs*12/10 || in > jobs*9/10 {
			t.Errorf("%d jobs took %d commits at the sender and %d at the worker, want at most 120 and 90", jobs, out, in)
		}
	})
}

func TestPowerLossAtMemberWithPrefetchedJobs(t *testing.T) {
	for name, opts := range map[string]outbox.Options{"once": {Once: true}, "one attempt": {Attempts: 1}, "short life": {TTL: time.Minute}, "plain": {}} {
		t.Run(name, func(t *testing.T) {
			onFarm(t, func(t *testing.T, f *farm) {
				const jobs = 100
				for i := range jobs {
					f.put("@workers", "job", fmt.Sprint(i), opts)
				}
				_, disk := f.slowWorker("w1", 1, takes(time.Millisecond))
				f.awaitRuns("", jobs/2)
				f.cutPower("w1", disk)
				f.slowWorker("w1", 1, takes(time.Millisecond))
				f.flush(time.Minute)
				s, runs := f.front.Stats(), len(f.ran(""))
				if name == "plain" && (s.Delivered != jobs || s.Lost < 2 || runs == jobs) {
					t.Errorf("want every job delivered, some by a second run; got %d runs and %+v", runs, s)
				}
				if name != "plain" && (s.Lost > 1 || s.Delivered < jobs-1 || opts.Once && runs > jobs) {
					t.Errorf("want at most one lost job; got %d runs and %+v", runs, s)
				}
			})
		})
	}
}

// Jobs that were at a crashed worker are not prefetched again. If one of them caused the crash, each repeated crash
// would cost the others an attempt.
func TestJobsAreNotPrefetchedAfterACrash(t *testing.T) {
	onFarm(t, func(t *testing.T, f *farm) {
		const jobs = 100
		f.putJobs(jobs)
		_, disk := f.slowWorker("w1", 1, takes(time.Millisecond))
		f.awaitRuns("", jobs/2)
		f.cutPower("w1", disk)
		f.slowWorker("w1", 1, func(ctx context.Context, m unicast.Message) error {
			waiting, _ := f.front.List("", outbox.ID{}, jobs)
			exposed := slices.DeleteFunc(waiting, func(e outbox.Entry) bool { return e.Member == "" || e.Attempts == 0 })
			if len(exposed) > 2 { // the previous job's completion may not be recorded yet
				t.Errorf("%d retried jobs are at the worker, want at most 2", len(exposed))
			}
			return takes(time.Millisecond)(ctx, m)
		})
		f.flush(time.Minute)
		if s := f.front.Stats(); s.Delivered != jobs || s.Lost < 10 {
			t.Errorf("stats = %+v, want Delivered 100 and Lost at least 10", s)
		}
	})
}

func TestJobsWithoutAReceiptAreBounded(t *testing.T) {
	onFarm(t, func(t *testing.T, f *farm) {
		const jobs = 300
		f.putJobs(jobs)
		_, disk := f.slowWorker("w1", 1, takes(time.Millisecond))
		disk.stalled.Store(true)
		time.Sleep(5 * time.Second)
		if runs, s := len(f.ran("")), f.front.Stats(); runs != 256+1 || s.Delivered > 0 {
			t.Errorf("%d runs while the disk stalls, stats = %+v, want 257 runs and Delivered 0", runs, s)
		}
		disk.stalled.Store(false)
		f.flush(time.Minute)
		if runs := len(f.ran("")); runs != jobs {
			t.Errorf("got %d runs, want %d", runs, jobs)
		}
	})
}

func TestAJobExpiresOrIsRemovedWhileItWaitsAtItsMember(t *testing.T) {
	onFarm(t, func(t *testing.T, f *farm) {
		f.restartFront(outbox.Config{FailOver: 10 * time.Millisecond})
		f.putJobs(20)
		f.slowWorker("w1", 1, func(ctx context.Context, m unicast.Message) error {
			if string(m.Body) == "long" {
				return takes(200*time.Millisecond)(ctx, m)
			}
			return takes(time.Millisecond)(ctx, m)
		})
		f.flush(time.Minute)
		f.put("@workers", "job", "long", outbox.Options{})
		id := f.put("@workers", "job", "brief", outbox.Options{TTL: 100 * time.Millisecond})
		removed := f.put("@workers", "job", "brief", outbox.Options{})
		time.Sleep(50 * time.Millisecond)
		if e, err := f.front.Remove(t.Context(), removed); err != nil || e.Member != "w1" || e.MaybeHandled || !e.Running.IsZero() {
			t.Errorf("Remove = %+v, %v, want a job queued at w1 that has not started", e, err)
		}
		if e := f.show(id); e.Member != "w1" {
			t.Errorf("the job was not prefetched by w1: %+v", e)
		}
		f.flush(time.Minute)
		if e := f.show(id); e.Reason != outbox.Expired || len(f.ran("brief")) > 0 {
			t.Errorf("got %+v and the runs %v, want Expired and no runs", e, f.ran("brief"))
		}
	})
}

func TestNextTransactionDoesNotBlockReceipts(t *testing.T) {
	onFarm(t, func(t *testing.T, f *farm) {
		const jobs = 50
		f.putJobs(jobs)
		f.put("@workers", "job", "long", outbox.Options{})
		f.slowWorker("w1", 1, func(ctx context.Context, m unicast.Message) error {
			if string(m.Body) != "long" {
				return takes(time.Millisecond)(ctx, m)
			}
			parley.Durable(ctx).Get("effects", m.Body)
			return takes(time.Minute)(ctx, m)
		})
		f.awaitRuns("long", 1)
		time.Sleep(time.Second)
		if s := f.front.Stats(); s.Delivered != jobs {
			t.Errorf("stats = %+v, want Delivered 50", s)
		}
	})
}

func TestPrefetchedJobsDoNotStarveOtherMessages(t *testing.T) {
	onFarm(t, func(t *testing.T, f *farm) {
		const jobs = 200
		caller := f.Start(f.config("caller"))
		f.putJobs(jobs)
		f.slowWorker("w1", 1, takes(2*time.Millisecond))
		f.awaitRuns("", 20)
		for i := range 8 {
			before := len(f.ran(""))
			if err := caller.Mail.Send(t.Context(), "w1", "job", nil); err != nil {
				t.Fatal(err)
			}
			if passed := len(f.ran("")) - before; passed > 5 && i > 0 { // the first call has to connect
				t.Errorf("%d jobs started during one call, want at most 5", passed)
			}
		}
		for range 10 {
			f.put("@workers", "job", "once", outbox.Options{Once: true})
		}
		f.awaitRuns("once", 10)
		if runs := len(f.ran("")); runs > jobs {
			t.Errorf("the Once jobs finished only after %d runs, want at most 200", runs)
		}
		f.flush(time.Minute)
		if s := f.front.Stats(); s.Batches != s.Delivered {
			t.Errorf("the worker returned jobs: stats = %+v, want Batches equal to Delivered", s)
		}
	})
}

// The next job acknowledges the finished job's receipt, so the worker has forgotten the finished job when Remove asks
// about it.
func TestRemoveReportsJustFinishedJobAsMaybeHandled(t *testing.T) {
	onFarm(t, func(t *testing.T, f *farm) {
		const oneWay = 50 * time.Millisecond
		f.worker("w1", 4, func(ctx context.Context, m unicast.Message) error {
			if string(m.Body) == "removed" {
				return takes(time.Second)(ctx, m)
			}
			return nil
		})
		f.SetLinks(parleytest.Link{RoundTrip: 2 * oneWay})
		id := f.put("@workers", "job", "removed", outbox.Options{})
		f.awaitRuns("removed", 1)
		time.Sleep(time.Second - oneWay*4/5)
		f.put("@workers", "job", "next", outbox.Options{}) // reserving its slot takes a round trip
		time.Sleep(oneWay * 8 / 5)                         // the first job's result is about to reach the sender
		if e, err := f.front.Remove(t.Context(), id); err != nil || !e.MaybeHandled {
			t.Errorf("Remove = %+v, %v, want MaybeHandled", e, err)
		}
	})
}
