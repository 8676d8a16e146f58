package inbox

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley/internal/limit/timeout"
	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
	"github.com/parley-mesh/parley/internal/wiring"
	"github.com/parley-mesh/parley/outbox/internal/delivery"
	"github.com/parley-mesh/parley/outbox/internal/store"
	"github.com/parley-mesh/parley/unicast"
)

func TestHandlerErrorsReachTheSender(t *testing.T) {
	const failed, notNow = wirefmt.OutboxFailed, wirefmt.OutboxNotNow
	boom := errors.New("boom")
	for _, tc := range []struct {
		name string
		err  error
		exit func()

		verdict    wirefmt.OutboxVerdict // expected for a message addressed to the node
		note       wirefmt.OutboxNote
		pause      time.Duration
		unreported bool
		status     wirefmt.Status       // expected rejection of a job
		answer     wirefmt.AttemptState // expected reply to a job that is not rejected
		queried    wirefmt.AttemptState

		failures, deferrals uint64
		inStatusReport      bool
	}{
		{name: "error", err: boom, verdict: failed, status: wirefmt.StatusHandlerError, queried: wirefmt.AttemptFailed, failures: 1, inStatusReport: true},
		{name: "panic", exit: func() { panic("boom") }, verdict: failed, status: wirefmt.StatusHandlerError, queried: wirefmt.AttemptFailed, failures: 1, inStatusReport: true},
		{name: "Goexit", exit: runtime.Goexit, verdict: failed, status: wirefmt.StatusHandlerError, queried: wirefmt.AttemptFailed, failures: 1, inStatusReport: true},
		{name: "own cancellation", err: context.Canceled, verdict: failed, status: wirefmt.StatusHandlerError, queried: wirefmt.AttemptFailed, failures: 1, inStatusReport: true},
		{name: "another disabled store", err: &store.DisabledError{Reason: "boom"}, verdict: failed, status: wirefmt.StatusHandlerError, queried: wirefmt.AttemptFailed, failures: 1, inStatusReport: true},
		{name: "no result", err: unicast.ErrNoResult, verdict: failed, unreported: true, status: wirefmt.StatusHandlerError, queried: wirefmt.AttemptFailed, failures: 1, inStatusReport: true},
		{name: "never", err: ErrNever, verdict: failed, note: wirefmt.NoteNever, answer: wirefmt.AttemptFailed, queried: wirefmt.AttemptFailed, failures: 1},
		{name: "crash", err: wiring.CrashError{Err: boom}, verdict: failed, answer: wirefmt.AttemptPending, queried: wirefmt.AttemptLost, failures: 1, inStatusReport: true},
		{name: "crash without a result", err: wiring.CrashError{Err: unicast.ErrNoResult}, verdict: failed, unreported: true, answer: wirefmt.AttemptLost, queried: wirefmt.AttemptLost, failures: 1, inStatusReport: true},
		{name: "interrupted", err: wiring.ErrInterrupted, verdict: notNow, note: wirefmt.NoteStopped, unreported: true, answer: wirefmt.AttemptLost, queried: wirefmt.AttemptLost},
		{name: "not now", err: ErrNotNow, verdict: notNow, status: wirefmt.StatusNoHandler, queried: wirefmt.AttemptNotBegun, deferrals: 1, inStatusReport: true},
		{name: "pause", err: pauseError(time.Minute), verdict: notNow, pause: time.Minute, answer: wirefmt.AttemptNotBegun, queried: wirefmt.AttemptNotBegun, deferrals: 1},
		{name: "busy", err: errors.Join(ErrNotNow, unicast.ErrBusy), verdict: notNow, status: wirefmt.StatusBusy, queried: wirefmt.AttemptNotBegun, deferrals: 1},
		{name: "no listener", err: errors.Join(ErrNotNow, unicast.ErrNoListener), verdict: notNow, note: wirefmt.NoteNoListener, status: wirefmt.StatusNoHandler, queried: wirefmt.AttemptNotBegun, deferrals: 1},
	} {
		runSimulated(t, tc.name, func(t *testing.T) {
			r := newReceiver(t, func(ctx context.Context, tx *Tx, m Message) error {
				if err := journal(ctx, tx, m); err != nil || string(m.Body) == "good" {
					return err
				}
				if tc.exit != nil {
					tc.exit()
				}
				return tc.err
			}, Config{})

			reply := r.send("front", batchAt(1, message("bad"), message("good")))
			wantReply(t, reply, tc.verdict, 0)
			wantEqual(t, "note", reply.value.Note, tc.note)
			wantEqual(t, "pause", reply.value.Pause, tc.pause)
			wantEqual(t, "unreported", delivery.IsUnreported(reply.value.Text), tc.unreported)
			wantEqual(t, "failures", r.Stats().Failures, tc.failures)
			wantEqual(t, "deferrals", r.Stats().NotNow, tc.deferrals)
			wantEqual(t, "in the status report", len(r.node.streaks.Streaks()) == 1, tc.inStatusReport)
			wantEqual(t, "panic in the log", r.node.log.contains("handler panicked"), tc.name == "panic")

			group, job := groupContext(t), newJob(1, "bad")
			result := r.dispatch(group, job)
			wantRejection(t, result, tc.status)
			wantEqual(t, "answer", result.value.State, tc.answer)
			queried := r.query(job)
			wantState(t, queried, tc.queried)
			wantEqual(t, "queried pause", queried.value.Pause, tc.pause)

			wantState(t, r.dispatch(group, newJob(2, "good")), wirefmt.AttemptHandled)
			wantEffects(t, r.Inbox, "good")
			wantEqual(t, "streaks after a success", len(r.node.streaks.Streaks()), 0)
		})
	}
}

func TestStatusReportDistinguishesTheRetriesOfAJob(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newReceiver(t, slowJournal, Config{})
		r.dispatch(groupContext(t), newJob(1, "fail"))
		wantEqual(t, "only a job has failed", r.node.streaks.Streaks()[0].Jobs.Few(), true)
		r.send("front", batchAt(1, message("fail")))
		wantEqual(t, "only a job has failed", r.node.streaks.Streaks()[0].Jobs.Few(), false)
	})
}

func TestGroupTimeoutAppliesOnlyToConcurrentJobs(t *testing.T) {
	for concurrent, want := range map[bool]time.Duration{false: 300 * time.Millisecond, true: 700 * time.Millisecond} {
		runSimulated(t, fmt.Sprint("concurrent=", concurrent), func(t *testing.T) {
			r := newReceiver(t, slowJournal, Config{Concurrent: concurrent, HandleTimeout: 300 * time.Millisecond, GroupTimeout: 700 * time.Millisecond})
			group := groupContext(t)
			wantState(t, r.dispatch(group, newJob(1, "1ms")), wirefmt.AttemptHandled)
			reply := r.send("front", batchAt(1, message("1h")))
			wantReply(t, reply, wirefmt.OutboxFailed, 0)
			if reply.took != 300*time.Millisecond || !delivery.IsUnreported(reply.value.Text) || !strings.Contains(reply.value.Text, "HandleTimeout") {
				t.Errorf("got %+v, want a timeout that names its setting", reply)
			}
			wantEqual(t, "job timeout in the log", r.node.log.contains("a job timed out"), false)
			wantEqual(t, "time of the job", r.dispatch(group, newJob(2, "1h")).took, want)
		})
	}
}

func TestMessageExpiresWhileItsHandlerWaitsForASlot(t *testing.T) {
	for ttl, want := range map[time.Duration]wirefmt.OutboxVerdict{0: wirefmt.OutboxTaken, 100 * time.Millisecond: wirefmt.OutboxNotNow, time.Second: wirefmt.OutboxTaken} {
		runSimulated(t, ttl.String(), func(t *testing.T) {
			r := newReceiver(t, func(ctx context.Context, tx *Tx, m Message) error {
				defer timeout.Pause(ctx)()
				return slowJournal(ctx, tx, m)
			}, Config{})
			item := message("500ms")
			item.TTL = ttl
			wantEqual(t, "verdict", r.send("front", batchAt(1, item)).value.Verdict, want)
			wantEqual(t, "failures", r.Stats().Failures, 0)
		})
	}
}

func TestLossOfTheFileIsNotAFailureOfTheJob(t *testing.T) {
	if runtime.GOOS == "windows" {
		t.Skip("Windows cannot remove an open file")
	}
	synctest.Test(t, func(t *testing.T) {
		dir := t.TempDir()
		r := newNode().open(t, dir, func(ctx context.Context, tx *Tx, m Message) error {
			if err := os.Remove(filepath.Join(dir, FileName)); err != nil {
				t.Error(err)
			}
			time.Sleep(time.Second)
			return journal(ctx, tx, m)
		}, Config{})
		group := groupContext(t)
		wantState(t, r.dispatch(group, newJob(1, "")), wirefmt.AttemptPending)
		if s := r.Stats(); s.Failures != 0 || s.Disabled == "" {
			t.Errorf("got %+v, want a disabled store and no failure", s)
		}
		wantRejection(t, r.dispatch(group, newJob(2, "")), wirefmt.StatusNoHandler)
	})
}
