package inbox

import (
	"context"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
	"github.com/parley-mesh/parley/outbox/internal/store"
	"go.etcd.io/bbolt"
)

// Durations are rounded to tripError, so that tests can ignore the short simulated round trip (see groupContext) that
// shutdown subtracts from its limit.
const tripError = 10 * time.Millisecond

// drain shuts the Inbox down as its mailbox does, and returns the number of interrupted handlers. A limit of 0 means
// no limit.
func (r receiver) drain(limit time.Duration) answer[int] {
	ctx, started := r.t.Context(), time.Now()
	if limit > 0 {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, limit)
		defer cancel()
	}
	return answer[int]{value: r.node.lingerer.Drain(ctx), took: time.Since(started).Round(tripError)}
}

func TestShutdownLetsHandlersFinishAndStartsNoOthers(t *testing.T) {
	inBothModes(t, func(t *testing.T, cfg Config) {
		r, group := newReceiver(t, slowJournal, cfg), groupContext(t)
		wantEqual(t, "running", r.node.lingerer.Running(), false)
		job := r.startJob(group, newJob(1, "5m"))
		wantEqual(t, "running", r.node.lingerer.Running(), true)
		drained := start(func() answer[int] { return r.drain(0) })
		wantRejection(t, r.send("front", batchAt(1, message("late"))), wirefmt.StatusClosing)
		wantRejection(t, r.dispatch(group, newJob(2, "late")), wirefmt.StatusNoHandler)
		wantState(t, job(), wirefmt.AttemptHandled)
		wantEqual(t, "shutdown", drained(), answer[int]{took: 5 * time.Minute})
		wantEffects(t, r.Inbox, "5m")
	})
}

func TestShutdownReservesTimeForReports(t *testing.T) {
	for _, tc := range []struct{ limit, roundTrip, cancelled time.Duration }{
		{10 * time.Second, 0, 9 * time.Second},
		{time.Minute, 0, 58 * time.Second},
		{time.Minute, 250 * time.Millisecond, 57 * time.Second},
		{20 * time.Second, 3 * time.Second, 13 * time.Second},
	} {
		runSimulated(t, fmt.Sprint(tc.limit, ",", tc.roundTrip), func(t *testing.T) {
			r, group := newReceiver(t, slowJournal, Config{}), groupContext(t)
			r.node.roundTrip = tc.roundTrip
			job := r.startJob(group, newJob(1, "10m"))
			wantEqual(t, "interrupted", r.drain(tc.limit).value, 1)
			got := job()
			wantState(t, got, wirefmt.AttemptLost)
			wantEqual(t, "note", got.value.Note, wirefmt.NoteStopped)
			wantEqual(t, "time of the handler", got.took.Round(tripError), tc.cancelled)
			wantEqual(t, "failures", r.Stats().Failures, 0)
		})
	}
}

func TestAbandonedJobDoesNotCommitAndTheNextInstanceKnowsWhy(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		node, dir, group := newNode(), t.TempDir(), groupContext(t)
		open := func() receiver {
			node.instance++
			return node.open(t, dir, func(ctx context.Context, tx *Tx, m Message) error {
				time.Sleep(time.Minute)
				return journal(ctx, tx, m)
			}, Config{Concurrent: true})
		}
		r, jobs := open(), []*wirefmt.OutboxJob{newJob(1, ""), newJob(2, "")}
		for _, job := range jobs {
			result := r.startJob(group, job)
			wantEqual(t, "shutdown", r.drain(10*time.Second), answer[int]{value: 1, took: 9500 * time.Millisecond})
			wantEqual(t, "note", result().value.Note, wirefmt.NoteStopped)
			time.Sleep(time.Minute)
			r.Close()

			r = open()
			wantEqual(t, "note at the next instance", r.query(job).value.Note, wirefmt.NoteStopped)
			wantEffects(t, r.Inbox)
		}
		wantEqual(t, "note from the shutdown before the last", r.query(jobs[0]).value.Note, wirefmt.NoteNone)
	})
}

func TestShutdownWaitsForACommitThatHasStarted(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r, group := newReceiver(t, journal, Config{}), groupContext(t)
		r.beforeCommit(func(*bbolt.Tx) error {
			time.Sleep(9700 * time.Millisecond)
			return nil
		})
		job := r.startJob(group, newJob(1, "a"))
		wantEqual(t, "shutdown", r.drain(10*time.Second), answer[int]{took: 9700 * time.Millisecond})
		wantState(t, job(), wirefmt.AttemptHandled)
	})
}

func TestShutdownKeepsAResultUntilItsSenderCollectsIt(t *testing.T) {
	for _, tc := range []struct {
		name              string
		fromSelf, collect bool
		want              time.Duration
	}{
		{"collected", false, true, time.Second},
		{"not collected", false, false, 4 * time.Second}, // 3 s plus four round trips, minus the 1 s that has passed
		{"own outbox", true, false, 0},
	} {
		runSimulated(t, tc.name, func(t *testing.T) {
			r, from, batch := newReceiver(t, slowJournal, Config{}), "front", batchAt(1, message("2s"))
			r.node.roundTrip = 500 * time.Millisecond
			if tc.fromSelf {
				from = r.node.name
			}
			r.send(from, batch)
			time.Sleep(2 * time.Second)
			drained := start(func() answer[int] { return r.drain(time.Minute) })
			if tc.collect {
				time.Sleep(time.Second)
				wantReply(t, r.send(from, batch), wirefmt.OutboxTaken, 1)
			}
			wantEqual(t, "shutdown", drained(), answer[int]{took: tc.want})
		})
	}
}

func TestShutdownWaitsForTheQueryOfASenderThatHasStoppedListening(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r, job := newReceiver(t, slowJournal, Config{}), newJob(1, "30s")
		result := r.startJob(groupContext(t), job)
		wantState(t, r.query(job), wirefmt.AttemptPending)
		result()
		drained := start(func() answer[int] { return r.drain(time.Minute) })
		time.Sleep(time.Second)
		wantState(t, r.query(job), wirefmt.AttemptHandled)
		wantEqual(t, "shutdown", drained().took, time.Second)
	})
}

func TestCloseCancelsHandlersButCommitsThoseThatSucceed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		node, dir, group := newNode(), t.TempDir(), groupContext(t)
		r := node.open(t, dir, func(ctx context.Context, tx *Tx, m Message) error {
			<-ctx.Done()
			wantEqual(t, "cause", context.Cause(ctx), store.ErrClosed)
			time.Sleep(time.Second)
			return slowJournal(ctx, tx, m)
		}, Config{Concurrent: true})
		succeeds, fails := r.startJob(group, newJob(1, "a")), r.startJob(group, newJob(2, "fail"))
		r.Close()
		wantState(t, succeeds(), wirefmt.AttemptHandled)
		wantEqual(t, "note", fails().value.Note, wirefmt.NoteStopped)
		wantEffects(t, node.open(t, dir, journal, Config{}).Inbox, "a")
	})
}
