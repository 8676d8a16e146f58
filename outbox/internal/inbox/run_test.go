package inbox

import (
	"context"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley/internal/limit/timeout"
	"github.com/parley-mesh/parley/internal/protocol"
	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
	"github.com/parley-mesh/parley/outbox/internal/delivery"
)

func (r receiver) poll(from string, asked wirefmt.OutboxRun) answer[wirefmt.OutboxRun] {
	asked.ID = testStream
	return request(r.t.Context(), r, protocol.TopicOutboxRun, from, asked.Append(nil), wirefmt.ParseOutboxRun)
}

func TestSenderPollsItsRunningHandler(t *testing.T) {
	inBothModes(t, func(t *testing.T, cfg Config) {
		r := newReceiver(t, slowJournal, cfg)
		r.send("front", batchAt(1, message("30s")))
		for i, step := range []struct {
			from          string
			asked         wirefmt.OutboxRun
			seq           uint64
			hold, elapsed time.Duration
		}{
			{"other", wirefmt.OutboxRun{Seq: 1, Cancel: true}, 0, 0, 0},
			{"front", wirefmt.OutboxRun{}, 1, 0, time.Second},
			{"front", wirefmt.OutboxRun{Seq: 2, Cancel: true}, 1, 0, time.Second},
			{"front", wirefmt.OutboxRun{Seq: 1, Queued: true}, 1, time.Second, 2 * time.Second},
			{"front", wirefmt.OutboxRun{Seq: 1}, 1, 20 * time.Second, 22 * time.Second},
			{"front", wirefmt.OutboxRun{Seq: 1}, 0, 8 * time.Second, 0},
		} {
			want := answer[wirefmt.OutboxRun]{value: wirefmt.OutboxRun{ID: testStream, Seq: step.seq, Elapsed: step.elapsed}, took: step.hold}
			wantEqual(t, fmt.Sprint("step ", i), r.poll(step.from, step.asked), want)
		}
	})
}

func TestSenderCancelsItsRunningHandler(t *testing.T) {
	for _, tc := range []struct {
		name          string
		remote, stops bool
		confirmed     bool
		wait          time.Duration
	}{
		{"local", false, true, true, 0},
		{"remote work stops", true, true, true, time.Second},
		{"remote work continues", true, false, false, delivery.AskTime},
	} {
		runSimulated(t, tc.name, func(t *testing.T) {
			r := newReceiver(t, func(ctx context.Context, _ *Tx, _ Message) error {
				timeout.SetRemote(ctx, tc.remote)
				<-ctx.Done()
				wantEqual(t, "cause", context.Cause(ctx), ErrRemoved)
				time.Sleep(time.Second)
				if !tc.stops {
					time.Sleep(time.Minute)
				}
				timeout.SetRemote(ctx, false)
				return ctx.Err()
			}, Config{})
			r.send("front", batchAt(1, message("")))
			got := r.poll("front", wirefmt.OutboxRun{Seq: 1, Cancel: true})
			wantEqual(t, "confirmed", got.value.Seq == 1, tc.confirmed)
			wantEqual(t, "wait", got.took, tc.wait)
			time.Sleep(2 * time.Minute)
			wantEqual(t, "failures", r.Stats().Failures, 0)
		})
	}
}

func TestRunsAreLimitedOnlyForMessagesToTheNode(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newReceiver(t, journal, Config{Concurrent: true})
		group := groupContext(t)
		var running []*run
		for i := range maxDirectRuns {
			running = append(running, &run{key: fmt.Sprint(i)})
			if err := r.beginRun(t.Context(), running[i]); err != nil {
				t.Error(err)
				running = running[:i]
				break
			}
		}
		wantState(t, r.dispatch(group, newJob(1, "job")), wirefmt.AttemptHandled)
		wantReply(t, r.send("front", batchAt(1, message("a"))), wirefmt.OutboxNotNow, 0)
		for i, run := range running {
			r.finishRun(run, resultHandled, nil)
			if i == 0 {
				wantReply(t, r.send("front", batchAt(1, message("a"))), wirefmt.OutboxTaken, 1)
			}
		}
	})
}

func TestUnreportedResultsAreBounded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		x := &runs{unreported: make(map[string]*run)}
		isKept := func(key string) bool {
			x.endLocked(&run{key: key, done: make(chan struct{})}, resultHandled)
			return x.unreported[key] != nil
		}
		for i := range maxUnreported - 1 {
			isKept(fmt.Sprint(i))
		}
		time.Sleep(delivery.AttemptTimeout)
		wantEqual(t, "the last result that fits is kept", isKept("last"), true)
		wantEqual(t, "a result displaces a recent one", isKept("excess"), false)
		time.Sleep(time.Nanosecond)
		wantEqual(t, "a result displaces old ones", isKept("new"), true)
		wantEqual(t, "results", len(x.unreported), 2)
	})
}
