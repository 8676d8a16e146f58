package outbox_test

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/monitor/status"
	"github.com/parley-mesh/parley/internal/protocol"
	"github.com/parley-mesh/parley/internal/protocol/valid"
	"github.com/parley-mesh/parley/outbox"
	"github.com/parley-mesh/parley/parleytest"
	"github.com/parley-mesh/parley/unicast"
)

// toNodeAndGroup runs test for a message to node w1 and for one to its group.
func toNodeAndGroup(t *testing.T, test func(t *testing.T, f *farm, to string)) {
	for _, to := range []string{"w1", "@workers"} {
		t.Run(to, func(t *testing.T) { onFarm(t, func(t *testing.T, f *farm) { test(t, f, to) }) })
	}
}

func (f *farm) wait(id outbox.ID) outbox.Job {
	f.t.Helper()
	ctx, cancel := context.WithTimeout(f.t.Context(), 5*time.Minute)
	defer cancel()
	j, err := f.front.Wait(ctx, id)
	if err = cmp.Or(err, ctx.Err()); err != nil {
		f.t.Fatalf("Wait: %v; entry = %+v", err, j.Entry)
	}
	return j
}

func (f *farm) wantState(id outbox.ID, want outbox.JobState) outbox.Job {
	f.t.Helper()
	j, err := f.front.Job(id)
	if err != nil || j.State != want || j.ID != id {
		f.t.Fatalf("%v is not %s: %+v, %v", id, want, j, err)
	}
	return j
}

func (f *farm) wantResult(id outbox.ID, want string) {
	f.t.Helper()
	if j := f.wait(id); j.State != outbox.JobDone || j.Result == nil || string(j.Result) != want {
		f.t.Fatalf("%v is %s with %.40q (%s), want %.40q", id, j.State, j.Result, j.Text, want)
	}
}

func (f *farm) retry(id outbox.ID) {
	f.t.Helper()
	if now, err := f.front.Retry(f.t.Context(), id); err != nil || now != id {
		f.t.Fatalf("Retry(%v) = %v, %v, want the same ID", id, now, err)
	}
}

// repeater starts a worker w1 whose jobs take d and repeat a text: the body "3 a" yields "aaa".
func (f *farm) repeater(d time.Duration) {
	cfg := f.config("w1")
	cfg.Handler = unicast.HandlerFunc(func(ctx context.Context, m unicast.Message) ([]byte, error) {
		f.mu.Lock()
		f.runs = append(f.runs, run{"w1", string(m.Body), m.ID, time.Now()})
		f.mu.Unlock()
		count, text, _ := strings.Cut(string(m.Body), " ")
		n, _ := strconv.Atoi(count)
		return bytes.Repeat([]byte(text), n), takes(d)(ctx, m)
	})
	f.enter(cfg)
}

var withResult = outbox.Options{Result: true}

func TestJobGoesThroughItsStates(t *testing.T) {
	toNodeAndGroup(t, func(t *testing.T, f *farm, to string) {
		at := time.Now().Add(time.Second)
		id := f.put(to, "job", "a", outbox.Options{Result: true, At: at})
		if j := f.wantState(id, outbox.JobDelayed); j.At.Sub(at).Abs() > time.Millisecond {
			t.Errorf("the job is delayed until %v, want %v", j.At, at)
		}
		time.Sleep(2 * time.Second)
		f.wantState(id, outbox.JobWaiting)
		f.worker("w1", 1, takes(10*time.Second))
		ctx, cancel := context.WithTimeout(t.Context(), 3*time.Second)
		defer cancel()
		if j, err := f.front.Wait(ctx, id); !errors.Is(err, context.DeadlineExceeded) || j.State != outbox.JobRunning {
			t.Errorf("Wait = %+v, %v, want JobRunning and DeadlineExceeded", j, err)
		}
		f.wantResult(id, "w1: a")
		if _, err := f.front.Remove(t.Context(), id); !errors.Is(err, outbox.ErrNotFound) {
			t.Errorf("Remove of a finished job = %v, want ErrNotFound", err)
		}
		f.Kill("front")
		f.startFront()
		f.wantResult(id, "w1: a")
	})
}

func TestUnreportedResultSurvivesRestartOfBothNodes(t *testing.T) {
	toNodeAndGroup(t, func(t *testing.T, f *farm, to string) {
		f.repeater(2 * time.Second)
		id := f.put(to, "job", "3 a", withResult)
		time.Sleep(time.Second)
		f.Kill("front")
		time.Sleep(2 * time.Second)
		f.Kill("w1")
		f.startFront()
		f.repeater(0)
		f.wantResult(id, "aaa")
		if runs := f.ran(""); len(runs) != 1 {
			t.Errorf("runs = %v, want 1", runs)
		}
	})
}

func TestResultsOfAllSizes(t *testing.T) {
	toNodeAndGroup(t, func(t *testing.T, f *farm, to string) {
		sizes := []int{0, 400_000, 1 << 20, 1 << 20, 1, 1<<20 + 1, 7}
		var ids []outbox.ID
		for i, size := range sizes {
			ids = append(ids, f.put(to, "job", fmt.Sprint(size, i), withResult))
			f.put(to, "job", "plain", outbox.Options{})
		}
		f.repeater(0)
		for i, size := range sizes {
			if size <= 1<<20 {
				f.wantResult(ids[i], strings.Repeat(fmt.Sprint(i), size))
			} else if j := f.wait(ids[i]); j.State != outbox.JobDone || j.Result != nil || !strings.Contains(j.Text, "was 1048577 bytes") {
				t.Errorf("oversized result: state %s, entry %+v, want done without a result", j.State, j.Entry)
			}
		}
		f.flush(time.Minute)
		if s := f.front.Stats(); len(f.ran("")) != 2*len(sizes) || s.Missed+s.Unanswered != 0 {
			t.Errorf("%d runs, stats = %+v, want 14 runs, Missed 0 and Unanswered 0", len(f.ran("")), s)
		}
		f.wait(f.put(to, "job", "it acknowledges the others", outbox.Options{}))
		if left := outbox.Outputs(f.Node("w1").Inbox); len(left) > 0 {
			t.Errorf("the receiver keeps %d results, want 0", len(left))
		}
	})
}

func TestLargestJobFitsWithAllOptions(t *testing.T) {
	toNodeAndGroup(t, func(t *testing.T, f *farm, to string) {
		f.repeater(0)
		text := strings.Repeat("x", 1<<20-2)
		f.wantResult(f.put(to, strings.Repeat("t", valid.MaxTopic), "1 "+text, outbox.Options{Result: true, Key: strings.Repeat("k", valid.MaxKey)}), text)
	})
}

// The result must not be resent, although its transfer outlasts the timeout for an unresponsive member.
func TestLargeResultIsSentOnceOverLowBandwidthLink(t *testing.T) {
	toNodeAndGroup(t, func(t *testing.T, f *farm, to string) {
		f.repeater(2 * time.Second)
		id := f.put(to, "job", "1048576 a", withResult)
		time.Sleep(time.Second)
		f.Kill("front")
		f.SetLinks(lowBandwidthLink)
		f.startFront()
		f.wantResult(id, strings.Repeat("a", 1<<20))
		if sent := f.Traffic(); sent > 3<<19 {
			t.Errorf("%d bytes were sent, want at most 1.5 MiB", sent)
		}
	})
}

func TestDelayedJobBlocksNoOther(t *testing.T) {
	toNodeAndGroup(t, func(t *testing.T, f *farm, to string) {
		f.worker("w1", 1, takes(0))
		now := time.Now()
		late := f.put(to, "job", "late", outbox.Options{At: now.Add(25 * time.Second), TTL: time.Second})
		f.put(to, "job", "soon", outbox.Options{At: now.Add(time.Second)})
		f.put(to, "job", "now", outbox.Options{})
		time.Sleep(2 * time.Second)
		f.Kill("front")
		f.startFront()
		f.wait(late)
		for body, delay := range map[string]time.Duration{"now": 0, "soon": time.Second, "late": 25 * time.Second} {
			runs := f.ran(body)
			if len(runs) != 1 || runs[0].begun.Sub(now) < delay || runs[0].begun.Sub(now) > delay+100*time.Millisecond {
				t.Errorf("%q was put at %v and ran %v, want one run after %v", body, now, runs, delay)
			}
		}
	})
}

func TestJobHasItsOwnAttempts(t *testing.T) {
	toNodeAndGroup(t, func(t *testing.T, f *farm, to string) {
		var seen []int
		f.worker("w1", 1, func(ctx context.Context, _ unicast.Message) error {
			seen = append(seen, parley.Attempt(ctx))
			switch len(seen) {
			case 2:
				return outbox.ErrNotNow
			case 3:
				return outbox.NotNowFor(time.Second)
			case 7:
				return nil
			}
			return errors.New("a plain bug")
		})
		opts := outbox.Options{Result: true, Attempts: 3, Key: "k"}
		id := f.put(to, "job", "a", opts)
		_, err := parley.Result[int](t.Context(), f.Node("front"), id)
		if !errors.Is(err, parley.ErrNoJobResult) || !strings.Contains(err.Error(), "a plain bug") {
			t.Errorf("Result of a failed job = %v, want ErrNoJobResult with the handler's error", err)
		}
		if j := f.wantState(id, outbox.JobFailed); j.Attempts != 3 {
			t.Errorf("got %+v, want Attempts 3", j)
		}
		f.retry(id)
		f.wantResult(id, "w1: a")
		if !slices.Equal(seen, []int{1, 2, 2, 2, 3, 1, 2}) || f.wait(id).Attempts != 1 || f.put(to, "job", "a", opts) != id {
			t.Errorf("attempts = %v, job = %+v, want [1 2 2 2 3 1 2], Attempts 1 and the same ID for its key", seen, f.wait(id))
		}
	})
}

func TestNotNowForDelaysJob(t *testing.T) {
	const pause = 20 * time.Second
	toNodeAndGroup(t, func(t *testing.T, f *farm, to string) {
		f.worker("w1", 1, func(_ context.Context, m unicast.Message) error {
			if body := string(m.Body); body != "next" && len(f.ran(body)) == 1 {
				return fmt.Errorf("the quota is used up: %w", parley.NotNowFor(pause))
			}
			return nil
		})
		id, next := f.put(to, "job", "a", outbox.Options{}), f.put(to, "job", "next", outbox.Options{})
		time.Sleep(time.Second)
		if j := f.wantState(id, outbox.JobDelayed); !strings.Contains(j.Text, "quota") {
			t.Errorf("got %+v, want a Text that mentions the quota", j)
		}
		if protocol.IsGroup(to) {
			f.wantState(next, outbox.JobDone)
			f.Kill("front")
			f.startFront()
		} else {
			f.wantState(next, outbox.JobWaiting)
		}
		f.wait(id)
		if runs := f.ran("a"); len(runs) != 2 || runs[0].id != runs[1].id || runs[1].begun.Sub(runs[0].begun).Truncate(time.Second) != pause {
			t.Errorf("runs = %v, want 2 with the same ID, 20s apart", runs)
		}

		// Expiry, Remove and Retry each end the delay early.
		begun := time.Now()
		if j := f.wait(f.put(to, "job", "expires", outbox.Options{TTL: time.Second})); j.Reason != outbox.Expired {
			t.Errorf("got %+v, want Expired", j)
		}
		id = f.put(to, "job", "removed", outbox.Options{})
		time.Sleep(time.Second)
		if _, err := f.front.Remove(t.Context(), id); err != nil {
			t.Fatal(err)
		}
		f.wantState(id, outbox.JobCancelled)
		id = f.put(to, "job", "retried", withResult)
		time.Sleep(time.Second)
		oldest, _ := f.front.Oldest()
		report, _ := friend.Of(f.Node("front")).Status().Report(t.Context(), status.Query{})
		if queues := report.Waiting; !oldest.IsZero() || len(queues) > 0 && queues[0].Stuck {
			t.Errorf("a delay that blocks nothing is reported as a fault since %v: %+v", oldest, queues)
		}
		f.retry(id)
		f.wantResult(id, "w1: retried")
		if took := time.Since(begun); took > pause/2 {
			t.Errorf("expiry, Remove and Retry took %v, want at most 10s", took)
		}
	})
}

func TestRunningJobIsCancelledByItsID(t *testing.T) {
	toNodeAndGroup(t, func(t *testing.T, f *farm, to string) {
		f.worker("w1", 1, takes(time.Hour))
		id := f.put(to, "job", "a", withResult)
		var remover sync.WaitGroup
		defer remover.Wait()
		remover.Go(func() {
			time.Sleep(3 * time.Second)
			if e, err := f.front.Remove(t.Context(), id); err != nil || !e.Cancelled {
				t.Errorf("Remove = %+v, %v, want Cancelled", e, err)
			}
		})
		if j := f.wait(id); j.State != outbox.JobCancelled || !j.MaybeHandled {
			t.Errorf("got %+v, want JobCancelled with MaybeHandled", j)
		}
	})
}

func TestNodeGetsResultsFromItself(t *testing.T) {
	toNodeAndGroup(t, func(t *testing.T, f *farm, to string) {
		f.repeater(0)
		f.front = f.Node("w1").Outbox
		f.wantResult(f.put(to, "job", "2 a", withResult), "aa")
	})
}

func TestResultComesThroughARelay(t *testing.T) {
	toNodeAndGroup(t, func(t *testing.T, f *farm, to string) {
		relay := f.config("relay")
		relay.Handler = unicast.NewMux()
		f.Start(relay)
		f.repeater(0)
		f.CutLink("front", "w1")
		f.wantResult(f.put(to, "job", "2 a", withResult), "aa")
	})
}

func TestResultsWaitForDiskSpace(t *testing.T) {
	for _, to := range []string{"w1", "@workers"} {
		disk := outbox.SmallDisk(t, "32m")
		synctest.Test(t, func(t *testing.T) {
			f := &farm{Cluster: parleytest.New(t), t: t, dir: t.TempDir()}
			cfg := f.config("front")
			cfg.DataDir = filepath.Join(disk, "front")
			f.front = f.Start(cfg).Outbox
			first := f.put(to, "job", "500000 a", withResult)
			delayed := f.put(to, "job", "1 "+strings.Repeat("b", 500_000), outbox.Options{Result: true, At: time.Now().Add(time.Second)})
			other := f.put("away", "job", "", outbox.Options{})
			outbox.Fill(t, disk)
			f.repeater(0)
			time.Sleep(3 * time.Second)
			if j := f.wantState(first, outbox.JobWaiting); !strings.Contains(j.Text, outbox.ErrDiskFull.Error()) {
				t.Errorf("got %+v, want a Text with ErrDiskFull", j)
			}
			if j := f.wantState(delayed, outbox.JobDelayed); !strings.Contains(j.Text, outbox.ErrDiskFull.Error()) {
				t.Errorf("got %+v, want a Text with ErrDiskFull", j)
			}
			if _, err := f.front.Remove(t.Context(), other); err != nil {
				t.Error(err)
			}
			if err := os.Remove(filepath.Join(disk, "filler")); err != nil {
				t.Fatal(err)
			}
			f.wantResult(first, strings.Repeat("a", 500_000))
			f.wantResult(delayed, strings.Repeat("b", 500_000))
			if runs := len(f.ran("")); runs != 2 {
				t.Errorf("got %d runs, want 2", runs)
			}
		})
	}
}

func TestJobRunsOnceAtAReceiverWithAFullDisk(t *testing.T) {
	for _, to := range []string{"w1", "@workers"} {
		disk := outbox.SmallDisk(t, "8m")
		onFarm(t, func(t *testing.T, f *farm) {
			f.dir = disk
			f.repeater(time.Second)
			for range 3 { // leaves free pages in the file
				f.wait(f.put(to, "job", "plain", outbox.Options{}))
			}
			outbox.Fill(t, disk)
			for _, letter := range []string{"a", "b", "c"} {
				f.wantResult(f.put(to, "job", "900000 "+letter, withResult), strings.Repeat(letter, 900_000))
			}
			if runs := len(f.ran("")); runs != 6 {
				t.Errorf("got %d runs, want 6", runs)
			}
		})
	}
}
