package outbox_test

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"runtime"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/parley-mesh/parley/outbox"
	"github.com/parley-mesh/parley/unicast"
)

// putTogether stores the bodies concurrently, and returns those that were accepted.
func (f *farm) putTogether(bodies ...string) (accepted []string) {
	var mu sync.Mutex
	var callers sync.WaitGroup
	front := f.front
	for _, body := range bodies {
		callers.Go(func() {
			if _, err := front.Put(f.t.Context(), "@workers", "job", []byte(body), outbox.Options{}); err == nil {
				mu.Lock()
				defer mu.Unlock()
				accepted = append(accepted, body)
			}
		})
	}
	callers.Wait()
	return accepted
}

func numbered(prefix string, n int) (bodies []string) {
	for i := range n {
		bodies = append(bodies, fmt.Sprint(prefix, i))
	}
	return bodies
}

// warmUp has n jobs handled, so that the sender knows that its members have free slots.
func (f *farm) warmUp(n int) {
	for _, body := range numbered("warm", n) {
		f.put("@workers", "job", body, outbox.Options{})
		f.flush(time.Minute)
	}
	time.Sleep(time.Second)
}

func TestJobsThatArriveTogetherShareTheirCommits(t *testing.T) {
	onFarm(t, func(t *testing.T, f *farm) {
		w, _ := f.slowWorker("w1", 64, takes(0))
		f.warmUp(1)
		outBefore, inBefore := f.front.Stats().Commits, w.Inbox.Stats().Commits
		f.putTogether(numbered("", 64)...)
		f.flush(time.Minute)
		if out, in := f.front.Stats().Commits-outBefore, w.Inbox.Stats().Commits-inBefore; out > 5 || in > 3 {
			t.Errorf("64 jobs took %d commits at the sender and %d at the worker, want at most 5 and 3", out, in)
		}
	})
}

func TestJobsInFlightNeedNoGoroutines(t *testing.T) {
	onFarm(t, func(t *testing.T, f *farm) {
		const jobs = 200
		_, disk := f.slowWorker("w1", 1, takes(0))
		f.warmUp(1)
		before := runtime.NumGoroutine()
		disk.stalled.Store(true)
		f.putTogether(numbered("", jobs)...)
		time.Sleep(5 * time.Second)
		if runs, added := len(f.ran("")), runtime.NumGoroutine()-before; runs != 1+jobs || added > jobs/4 {
			t.Errorf("%d jobs wait for their receipts in %d goroutines, want %d in at most %d", runs-1, added, jobs, jobs/4)
		}
		disk.stalled.Store(false)
	})
}

func TestEachJobOfABatchHasItsOwnFate(t *testing.T) {
	onFarm(t, func(t *testing.T, f *farm) {
		f.slowWorker("w1", 64, func(ctx context.Context, m unicast.Message) error {
			switch string(m.Body) {
			case "slow":
				return takes(10*time.Minute)(ctx, m)
			case "fails":
				return errors.New("bad job")
			case "panics":
				panic("bad job")
			case "exits":
				runtime.Goexit()
			}
			return nil
		})
		f.warmUp(1)
		f.putTogether(append(numbered("", 60), "slow", "fails", "panics", "exits")...)
		time.Sleep(200 * time.Millisecond)
		if s := f.front.Stats(); s.Delivered != 1+60 || s.Pending != 4 || s.Failures < 3 || s.Lost > 0 {
			t.Errorf("stats = %+v, want Delivered 61, Pending 4, at least 3 Failures and none Lost", s)
		}
		for _, body := range numbered("", 60) {
			if runs := len(f.ran(body)); runs != 1 {
				t.Errorf("job %s ran %d times, want once", body, runs)
			}
		}
	})
}

// A member that has only seen quick jobs prefetches a whole batch, which turns out to be slow.
func TestABatchDoesNotStayWithABusyMember(t *testing.T) {
	onFarm(t, func(t *testing.T, f *farm) {
		work := func(ctx context.Context, m unicast.Message) error {
			if string(m.Body[0]) == "w" {
				return nil
			}
			return takes(10*time.Second)(ctx, m)
		}
		f.slowWorker("w1", 1, work)
		f.warmUp(20)
		f.slowWorker("w2", 8, work)
		time.Sleep(2 * time.Second)
		f.putTogether(numbered("long", 9)...)
		time.Sleep(2 * time.Second)
		if runs := len(f.ran("")) - 20; runs != 9 {
			t.Errorf("%d jobs have started, want one in each of the 9 slots", runs)
		}
	})
}

// armFront returns a function that kills the sender so that it commits nothing more, and starts it again. No commit may
// be in progress.
func (f *farm) armFront() (crash func()) {
	var failed atomic.Bool
	outbox.BeforeCommit(f.front, func() error {
		time.Sleep(commitTime)
		if failed.Load() {
			return syscall.ENOSPC // the only error that Close does not report
		}
		return nil
	})
	return func() {
		f.Cut("front")
		failed.Store(true)
		f.Kill("front")
		f.Heal()
		f.front = f.Start(f.config("front")).Outbox
	}
}

// The kills are spread over the time from the first Put of a batch to its last acknowledgment.
func TestKillsInTheMiddleOfABatch(t *testing.T) {
	for _, victim := range []string{"front", "w1"} {
		t.Run(victim, func(t *testing.T) {
			onFarm(t, func(t *testing.T, f *farm) {
				random := rand.New(rand.NewPCG(1, 2))
				w, disk := f.slowWorker("w1", 16, takes(time.Millisecond))
				var interrupted int
				for round := range 20 {
					f.warmUp(1)
					crashFront := f.armFront()
					var accepted []string
					var callers sync.WaitGroup
					callers.Go(func() { accepted = f.putTogether(numbered(fmt.Sprint(round, "/"), 64)...) })
					time.Sleep(time.Duration(random.Int64N(int64(8 * commitTime))))
					committed := w.Inbox.Stats().Handled
					if victim == "front" {
						crashFront()
					} else {
						f.cutPower("w1", disk)
						w, disk = f.slowWorker("w1", 16, takes(time.Millisecond))
					}
					callers.Wait()
					f.flush(5 * time.Minute)

					for _, body := range accepted {
						if runs := len(f.ran(body)); runs == 0 || runs > 1 && victim == "front" {
							t.Errorf("job %s ran %d times", body, runs)
						}
					}
					if len(accepted) > 0 && w.Inbox.Stats().Handled != committed {
						interrupted++
					}
				}
				if s := f.front.Stats(); s.Dead > 0 || interrupted < 5 {
					t.Errorf("%d batches were interrupted and %d jobs are dead, want at least 5 and none", interrupted, s.Dead)
				}
			})
		})
	}
}

func TestLongJobsLeaveRoomForOtherCalls(t *testing.T) {
	for name, isRelayed := range map[string]bool{"direct": false, "relayed": true} {
		t.Run(name, func(t *testing.T) {
			onFarm(t, func(t *testing.T, f *farm) {
				const jobs = 300 // more than unicast.Config.InFlight
				f.Start(f.config("relay"))
				f.worker("w1", jobs+1, func(ctx context.Context, m unicast.Message) error {
					if m.Topic == "quick" {
						return nil
					}
					return takes(time.Hour)(ctx, m)
				})
				if isRelayed {
					f.CutLink("front", "w1")
					time.Sleep(30 * time.Second)
				}
				f.putTogether(numbered("", jobs)...)
				time.Sleep(10 * time.Second)
				if runs := len(f.ran("")); runs != jobs {
					t.Errorf("%d jobs have started, want %d", runs, jobs)
				}
				f.put("@workers", "quick", "quick", outbox.Options{})
				time.Sleep(time.Second)
				if s := f.front.Stats(); s.Delivered != 1 {
					t.Errorf("stats = %+v, want the quick job delivered", s)
				}
				f.Kill("w1")
			})
		})
	}
}

func TestTheReceiptOfALargeJobIsNotDelayed(t *testing.T) {
	onFarm(t, func(t *testing.T, f *farm) {
		const jobs = 20
		w, _ := f.slowWorker("w1", 1, takes(0))
		f.warmUp(1)
		before := w.Inbox.Stats().Commits
		for range jobs {
			f.put("@workers", "job", strings.Repeat("x", 100<<10), outbox.Options{})
			time.Sleep(commitTime / 2)
		}
		f.flush(time.Minute)
		if commits := w.Inbox.Stats().Commits - before; commits < jobs*3/4 {
			t.Errorf("the worker recorded %d large jobs in %d commits, want about one for each", jobs, commits)
		}
	})
}
