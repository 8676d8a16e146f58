package outbox_test

import (
	"context"
	"fmt"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/outbox"
	"github.com/parley-mesh/parley/parleytest"
	"github.com/parley-mesh/parley/unicast"
)

var (
	lowBandwidthLink = parleytest.Link{RoundTrip: 100 * time.Millisecond, Rate: 200_000, Buffer: 2 * time.Second}
	highLatencyLink  = parleytest.Link{RoundTrip: 1500 * time.Millisecond}
)

func TestGroupFillsSlotsOverHighLatencyLink(t *testing.T) {
	onFarm(t, func(t *testing.T, f *farm) {
		f.worker("w1", 4, takes(10*time.Millisecond))
		f.SetLink("front", "w1", parleytest.Link{RoundTrip: 120 * time.Millisecond})
		f.putJobs(600)
		time.Sleep(time.Second) // lets the connection open and the worker measure its jobs
		before := len(f.ran(""))
		time.Sleep(time.Second / 2)
		if rate := 2 * (len(f.ran("")) - before); rate < 350 {
			t.Errorf("%d jobs per second, want at least 350 of a possible 400", rate)
		}
		f.flush(2 * time.Second)
		if s := f.front.Stats(); s.Batches != 600 {
			t.Errorf("600 jobs took %d attempts", s.Batches)
		}
	})
}

func TestGroupTopicsWithAnIDNeedNoPolling(t *testing.T) {
	onFarm(t, func(t *testing.T, f *farm) {
		f.worker("w1", 1, takes(50*time.Millisecond))
		const jobs = 200
		for i := range jobs {
			f.put("@workers", fmt.Sprint("orders.", i), fmt.Sprint(i), outbox.Options{})
		}
		f.flush(11 * time.Second)
		overtaken := 0
		for at, r := range f.ran("") {
			number, _ := strconv.Atoi(r.body)
			overtaken = max(overtaken, at-number)
		}
		if s := f.front.Stats(); s.Batches != jobs || s.Commits > 3*jobs+10 || overtaken > 10 {
			t.Errorf("%d attempts, %d commits, one job overtaken by %d, want 200, at most 610 and at most 10", s.Batches, s.Commits, overtaken)
		}
	})
}

func TestGroupBusyTopicsDelayNoOther(t *testing.T) {
	onFarm(t, func(t *testing.T, f *farm) {
		mux, cfg := unicast.NewMux(), f.config("w1")
		for pattern, d := range map[string]time.Duration{"video.*": time.Hour, "mail": 0} {
			mux.Route(pattern, unicast.Limit(1, unicast.HandlerFunc(func(ctx context.Context, m unicast.Message) ([]byte, error) {
				return nil, takes(d)(ctx, m)
			})))
		}
		cfg.Handler = mux
		f.enter(cfg)
		for i := range 200 {
			f.put("@workers", fmt.Sprint("video.", i), "", outbox.Options{})
		}
		begun := time.Now()
		f.wait(f.put("@workers", "mail", "", outbox.Options{}))
		if s, took := f.front.Stats(), time.Since(begun); s.Delivered != 1 || s.Batches != 2 || took > 100*time.Millisecond {
			t.Errorf("after %v, stats = %+v, want Delivered 1 and Batches 2 within 100ms", took, s)
		}
	})
}

// A nearby sender keeps the worker busy, so slot reservations expire while the large jobs are in transit. The jobs must
// not be resent.
func TestGroupSendsJobsOnceOverLowBandwidthLink(t *testing.T) {
	onFarm(t, func(t *testing.T, f *farm) {
		f.worker("w1", 1, takes(2*time.Second))
		near := f.Start(f.config("near"))
		f.SetLink("front", "w1", lowBandwidthLink)
		ctx, stop := context.WithCancel(t.Context())
		var load sync.WaitGroup
		for range 2 {
			load.Go(func() {
				for ctx.Err() == nil {
					_, _ = near.Outbox.Put(ctx, "@workers", "job", []byte("near"), outbox.Options{}) // fails once ctx is cancelled
					time.Sleep(3 * time.Second)
				}
			})
		}
		const jobs, size = 2, 1 << 20
		before := f.Traffic()
		for i := range jobs {
			f.put("@workers", "job", fmt.Sprint(i)+strings.Repeat("x", size-1), outbox.Options{})
		}
		begun := time.Now()
		f.flush(jobs * 55 * time.Second) // each job takes 42 s to transmit
		took := time.Since(begun)
		stop()
		load.Wait()
		if s, sent := f.front.Stats(), f.Traffic()-before; s.Batches != jobs || s.Delivered != jobs || sent > jobs*size*115/100 {
			t.Errorf("%d bytes were sent, stats = %+v, want each job sent and delivered once", sent, s)
		}
		if worked := time.Duration(len(f.ran("near"))) * 2 * time.Second; worked < took*7/10 {
			t.Errorf("in %v the worker spent only %v on the nearby sender, want 70%%", took, worked)
		}
	})
}

func TestGroupAvoidsLowBandwidthMember(t *testing.T) {
	testwait.Heavy(t)
	onFarm(t, func(t *testing.T, f *farm) {
		f.worker("thin", 1, takes(0))
		f.worker("near", 1, takes(time.Second))
		f.SetLink("front", "thin", lowBandwidthLink)
		for i := range 20 {
			f.put("@workers", "job", fmt.Sprintf("%03d", i)+strings.Repeat("x", 400<<10), outbox.Options{})
		}
		f.flush(2 * time.Minute)
		if n := len(f.ran("thin")); n > 4 {
			t.Errorf("%d of 20 jobs used the low-bandwidth link, want at most 4", n)
		}
	})
}

func TestGroupServesADistantMember(t *testing.T) {
	onFarm(t, func(t *testing.T, f *farm) {
		w1 := f.worker("w1", 2, takes(40*time.Second))
		f.SetLink("front", "w1", highLatencyLink)
		f.putJobs(4)
		time.Sleep(70 * time.Second)
		if err := shutdown(t, w1, time.Minute); err != nil {
			t.Error(err)
		}
		if s := f.front.Stats(); s.Delivered != 4 || s.Batches != 4 || len(f.ran("")) != 4 {
			t.Errorf("%d runs, stats = %+v, want 4 runs, Delivered 4 and Batches 4", len(f.ran("")), s)
		}
	})
}

func TestDistantMemberReportsJobInterruptedByShutdown(t *testing.T) {
	onFarm(t, func(t *testing.T, f *farm) {
		w1 := f.worker("w1", 1, takes(time.Hour))
		f.SetLink("front", "w1", highLatencyLink)
		f.putJobs(1)
		time.Sleep(15 * time.Second)
		f.worker("w2", 1, takes(0))
		_ = shutdown(t, w1, 5*time.Second)
		f.Kill("w1")
		f.flush(time.Second)
	})
}

func TestRemoveReachesTheMemberOfAGroup(t *testing.T) {
	for name, c := range map[string]struct {
		link     parleytest.Link
		cut      time.Duration
		reported bool
	}{
		"distant":     {link: highLatencyLink, reported: true},
		"partitioned": {cut: 20 * time.Second},
	} {
		t.Run(name, func(t *testing.T) {
			onFarm(t, func(t *testing.T, f *farm) {
				causes := make(chan error, 1)
				f.worker("w1", 1, func(ctx context.Context, _ unicast.Message) error {
					<-ctx.Done()
					causes <- context.Cause(ctx)
					return ctx.Err()
				})
				f.SetLink("front", "w1", c.link)
				id := f.put("@workers", "job", "", outbox.Options{})
				time.Sleep(20 * time.Second)
				if c.cut > 0 {
					f.Cut("w1")
				}
				if e, err := f.front.Remove(t.Context(), id); err != nil || e.Cancelled != c.reported {
					t.Errorf("Remove = %+v, %v, want Cancelled = %v", e, err, c.reported)
				}
				time.Sleep(c.cut)
				f.Heal()
				time.Sleep(30 * time.Second)
				if len(causes) == 0 || <-causes != outbox.ErrRemoved {
					t.Error("the handler was not cancelled")
				}
			})
		})
	}
}

func TestRemoveStopsJobInTransit(t *testing.T) {
	onFarm(t, func(t *testing.T, f *farm) {
		f.worker("w1", 1, takes(0))
		f.SetLink("front", "w1", lowBandwidthLink)
		id := f.put("@workers", "job", strings.Repeat("x", 500<<10), outbox.Options{})
		time.Sleep(5 * time.Second)
		f.put("@workers", "job", strings.Repeat("y", 100<<10), outbox.Options{})
		if e, err := f.front.Remove(t.Context(), id); err != nil || e.Member != "w1" {
			t.Errorf("Remove = %+v, %v, want Member w1", e, err)
		}
		f.flush(time.Minute)
		if runs := f.ran(""); len(runs) != 1 || runs[0].body[0] != 'y' {
			t.Errorf("got %d runs, want only the second job", len(runs))
		}
	})
}

func TestJobsQueuedAtStoppingMemberAreReassigned(t *testing.T) {
	onFarm(t, func(t *testing.T, f *farm) {
		f.worker("w1", 2, takes(20*time.Millisecond))
		f.worker("w2", 2, takes(20*time.Millisecond))
		f.SetLinks(parleytest.Link{RoundTrip: 120 * time.Millisecond})
		f.putJobs(400)
		time.Sleep(1500 * time.Millisecond)
		f.Stop("w1")
		f.flush(5 * time.Second)
		if s := f.front.Stats(); s.Delivered != 400 || len(f.ran("")) != 400 || s.Batches == 400 || s.Failures+s.Lost > 0 {
			t.Errorf("%d runs, stats = %+v, want 400 runs and deliveries, some resends and no failures", len(f.ran("")), s)
		}
	})
}

// A Once job that may have started is never repeated, so a worker's crash must affect at most one such job per slot.
func TestOnceJobsWaitAtTheirSender(t *testing.T) {
	for name, others := range map[string]int{"alone": 0, "among other jobs": 1} {
		t.Run(name, func(t *testing.T) {
			onFarm(t, func(t *testing.T, f *farm) {
				const slots, jobs = 2, 100
				f.worker("w1", slots, takes(20*time.Millisecond))
				f.SetLinks(parleytest.Link{RoundTrip: 120 * time.Millisecond})
				for i := range jobs {
					f.put("@workers", "job", fmt.Sprint(i), outbox.Options{Once: true})
					for range others {
						f.put("@workers", "job", "other", outbox.Options{})
					}
				}
				time.Sleep(1500 * time.Millisecond)
				f.Kill("w1")
				f.worker("w2", slots, takes(0))
				f.flush(5 * time.Minute)
				if begun := len(f.ran("")) - len(f.ran("other")); begun < jobs-slots {
					t.Errorf("%d of %d jobs started, want all but at most 2", begun, jobs)
				}
			})
		})
	}
}
