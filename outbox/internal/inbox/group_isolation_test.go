package inbox

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
	"github.com/parley-mesh/parley/internal/wiring"
	"github.com/parley-mesh/parley/unicast"
)

func isolatedJob(number byte, body string) *wirefmt.OutboxJob {
	job := newJob(number, body)
	job.Isolated = true
	return job
}

func (r receiver) isReserved() bool {
	m := r.node.limiter.(*groupMember)
	return m.Slots("@workers", "topic") == m.isolation.noSlots
}

// isolatorFunc is a wiring.Isolator whose workers are never all reserved.
type isolatorFunc func(context.Context) error

func (f isolatorFunc) Isolate(ctx context.Context, _, _, _ string) (func(), error) {
	return func() {}, f(ctx)
}

func (isolatorFunc) IsReserved(_, _ string) bool { return false }

func TestIsolatedJobRunsAlone(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r, group := newReceiver(t, slowJournal, Config{Concurrent: true, GroupTimeout: 12 * time.Second}), groupContext(t)
		r.startJob(group, newJob(1, "10s"))
		wantEqual(t, "reserved", r.isReserved(), false)
		isolated := r.startJob(group, isolatedJob(2, "5s"))
		for range 2 { // while the job waits, and while it runs
			wantEqual(t, "reserved", r.isReserved(), true)
			wantRejection(t, r.dispatch(group, newJob(3, "other")), wirefmt.StatusBusy)
			wantRejection(t, r.dispatch(group, isolatedJob(4, "other")), wirefmt.StatusBusy)
			time.Sleep(11 * time.Second)
		}
		got := isolated()
		wantState(t, got, wirefmt.AttemptHandled) // the wait does not count toward the timeout
		wantEqual(t, "time", got.took, 15*time.Second)
		wantState(t, r.dispatch(group, newJob(3, "other")), wirefmt.AttemptHandled)
		wantEffects(t, r.Inbox, "10s", "5s", "other")
	})
}

func TestOnlyStrictIsolationLastsUntilTheTimeout(t *testing.T) {
	for strict, limit := range map[bool]time.Duration{false: 30 * time.Second, true: time.Minute} {
		runSimulated(t, fmt.Sprint("strict=", strict), func(t *testing.T) {
			r := newReceiver(t, func(context.Context, *Tx, Message) error {
				time.Sleep(2 * time.Minute)
				return nil
			}, Config{Concurrent: true, GroupTimeout: time.Minute})
			job := isolatedJob(1, "")
			job.Strict = strict
			result := r.startJob(groupContext(t), job)
			time.Sleep(limit - time.Millisecond)
			wantEqual(t, "reserved before the limit", r.isReserved(), true)
			time.Sleep(2 * time.Millisecond)
			wantEqual(t, "reserved after the limit", r.isReserved(), false)
			result()
			wantEqual(t, "timeout in the log", r.node.log.contains("a job timed out"), true)
		})
	}
}

func TestCrashDuringTheWaitForIsolationIsNotBlamedOnTheJob(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r, group := newReceiver(t, slowJournal, Config{Concurrent: true}), groupContext(t)
		isExcused := func() bool {
			value, err := readCommitted(r.store, stoppedBucket, []byte(stoppedKey(attemptKey{"front", 2})))
			return err == nil && value != nil
		}
		r.startJob(group, newJob(1, "10s"))
		result := r.startJob(group, isolatedJob(2, "5s"))
		wantEqual(t, "excused while it waits", isExcused(), true)
		time.Sleep(11 * time.Second)
		wantEqual(t, "excused while it runs", isExcused(), false)
		result()

		before := r.Stats().Commits
		r.dispatch(group, isolatedJob(3, ""))
		wantEqual(t, "commits for a job that does not wait", r.Stats().Commits-before, 1)
	})
}

func TestIsolatedJobDoesNotStartIfItsWaitIsDisturbed(t *testing.T) {
	for name, disturb := range map[string]func(receiver){
		"failed commit": receiver.breakDisk,
		"shutdown":      func(r receiver) { r.drain(time.Minute) },
	} {
		runSimulated(t, name, func(t *testing.T) {
			r, group := newReceiver(t, slowJournal, Config{Concurrent: true}), groupContext(t)
			r.startJob(group, newJob(1, "10s"))
			result := r.startJob(group, isolatedJob(2, "isolated"))
			disturb(r)
			wantRejection(t, result(), wirefmt.StatusNoHandler)
			wantEqual(t, "reserved", r.isReserved(), false)
		})
	}
}

func TestDelayEndsTheIsolationOfAJobThatDidNotCrash(t *testing.T) {
	for _, tc := range []struct {
		name            string
		worker, handler error
		pause           time.Duration
	}{
		{"the worker survived", wiring.ErrWorkerSurvived, nil, 100 * time.Millisecond},
		{"the handler defers", nil, ErrNotNow, 100 * time.Millisecond},
		{"the handler requests a delay", nil, pauseError(time.Minute), time.Minute},
		{"the handler has no slot", nil, errors.Join(ErrNotNow, unicast.ErrBusy), 0},
		{"all workers are reserved", unicast.ErrBusy, nil, 0},
	} {
		runSimulated(t, tc.name, func(t *testing.T) {
			r := newReceiver(t, func(context.Context, *Tx, Message) error { return tc.handler },
				Config{Isolator: isolatorFunc(func(context.Context) error { return tc.worker })})
			got := r.dispatch(groupContext(t), isolatedJob(1, ""))
			wantEqual(t, "pause", got.value.Pause, tc.pause)
			wantEqual(t, "busy", got.status() == wirefmt.StatusBusy, tc.pause == 0)
		})
	}
}

func TestReservationBacksOffWhileJobsAreLong(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var remaining time.Duration
		x := newIsolation(isolatorFunc(func(ctx context.Context) error {
			select {
			case <-time.After(remaining):
				return nil
			case <-ctx.Done():
				return context.Cause(ctx)
			}
		}))
		for i, step := range []struct {
			sleep, remaining, wait time.Duration // in seconds
			reserved               bool
		}{
			{0, 999, 30, false},
			{29, 1, 0, false}, // after a timeout, reserve fails immediately for an equally long period
			{1, 999, 60, false},
			{60, 30, 30, true}, // a long wait does not reset the doubled timeout
			{0, 999, 120, false},
			{120, 29, 29, true},
			{0, 999, 30, false},
		} {
			time.Sleep(step.sleep * time.Second)
			remaining = step.remaining * time.Second
			started := time.Now()
			_, err := x.reserve(t.Context(), &Message{Group: "@workers"})
			if wait := time.Since(started); (err == nil) != step.reserved || wait != step.wait*time.Second {
				t.Errorf("step %d: got %v after %v, want %+v", i, err, wait, step)
			}
		}
	})
}

func TestWorkerResumesIfItsJobsDoNotFinishInTime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r, group := newReceiver(t, slowJournal, Config{Concurrent: true}), groupContext(t)
		r.startJob(group, newJob(1, "10m"))
		wantRejection(t, r.dispatch(group, isolatedJob(2, "")), wirefmt.StatusNoHandler)
		wantEqual(t, "reserved", r.isReserved(), false)
		wantEqual(t, "streaks in the status report", len(r.node.streaks.Streaks()), 0)
	})
}

func TestTwoAttemptsOfALineageDoNotOverlap(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r, group := newReceiver(t, slowJournal, Config{Concurrent: true}), groupContext(t)
		first := r.startJob(group, newJob(1, "10s"))
		retries := []*wirefmt.OutboxJob{newJob(1, "retry"), isolatedJob(1, "retry")}
		for _, retry := range retries {
			retry.ID[15] = 1
			wantRejection(t, r.dispatch(group, retry), wirefmt.StatusNoHandler)
		}
		first()
		wantState(t, r.dispatch(group, retries[0]), wirefmt.AttemptHandled)
	})
}
