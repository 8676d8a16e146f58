package inbox

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
)

// inBothModes runs test in simulated time, for a serial and for a concurrent Inbox.
func inBothModes(t *testing.T, test func(*testing.T, Config)) {
	t.Helper()
	runSimulated(t, "serial", func(t *testing.T) { test(t, Config{}) })
	runSimulated(t, "concurrent", func(t *testing.T) { test(t, Config{Concurrent: true}) })
}

func TestRepeatedBatchIsHeldLongerUntilItsHandlerReturns(t *testing.T) {
	inBothModes(t, func(t *testing.T, cfg Config) {
		r := newReceiver(t, slowJournal, cfg)
		batch := batchAt(1, message("1m"), message("next"))
		for _, hold := range []time.Duration{1, 2, 4, 8, 16, 20} {
			got := r.send("front", batch)
			wantRejection(t, got, wirefmt.StatusBusy)
			wantEqual(t, "hold", got.took, hold*time.Second)
		}
		// The sender may have removed the second message during the wait, so that message must not start.
		got := r.send("front", batch)
		wantReply(t, got, wirefmt.OutboxTaken, 1)
		wantEqual(t, "last hold", got.took, 9*time.Second)
		wantReply(t, r.send("front", batch), wirefmt.OutboxTaken, 2)
		wantEffects(t, r.Inbox, "1m", "next")
		wantEqual(t, "handled", r.Stats().Handled, 2)
	})
}

func TestFailureOfASlowHandlerIsReportedOnce(t *testing.T) {
	inBothModes(t, func(t *testing.T, cfg Config) {
		cfg.HandleTimeout = 10 * time.Second
		r := newReceiver(t, slowJournal, cfg)
		batch := batchAt(1, message("1h"))
		wantRejection(t, r.send("front", batch), wirefmt.StatusBusy)
		time.Sleep(time.Minute)
		wantReply(t, r.send("front", batchAt(1)), wirefmt.OutboxTaken, 0)
		wantReply(t, r.send("front", batchAt(5)), wirefmt.OutboxGap, 0)
		wantReply(t, r.send("front", batch), wirefmt.OutboxFailed, 0)
		wantEqual(t, "failures", r.Stats().Failures, 1)
		wantRejection(t, r.send("front", batch), wirefmt.StatusBusy) // the second attempt is running
	})
}

func TestSlowHandlerBlocksOtherSendersOnlyWhileItHasTheWorker(t *testing.T) {
	for _, tc := range []struct{ concurrent, usesTx, blocks bool }{{false, false, true}, {true, true, true}, {true, false, false}} {
		runSimulated(t, fmt.Sprintf("%+v", tc), func(t *testing.T) {
			r := newReceiver(t, func(ctx context.Context, tx *Tx, m Message) error {
				if tc.usesTx {
					tx.Get("journal", []byte("key"))
				}
				return slowJournal(ctx, tx, m)
			}, Config{Concurrent: tc.concurrent})
			r.send("slow", batchAt(1, message("1m")))
			got := r.send("other", batchAt(1, message("quick")))
			time.Sleep(time.Minute)
			if tc.blocks {
				wantRejection(t, got, wirefmt.StatusBusy)
				wantEqual(t, "wait", got.took, 20*time.Second)
				wantEffects(t, r.Inbox, "1m")
			} else {
				wantReply(t, got, wirefmt.OutboxTaken, 1)
				wantEffects(t, r.Inbox, "quick", "1m")
			}
			wantEqual(t, "waiting bytes", r.Stats().Waiting, 0)
		})
	}
}

func TestEarlierMessagesAreAcknowledgedWhileASlowOneRuns(t *testing.T) {
	for streamed, wait := range map[bool]time.Duration{false: 20 * time.Millisecond, true: time.Second} {
		runSimulated(t, fmt.Sprint("streamed=", streamed), func(t *testing.T) {
			r := newReceiver(t, slowJournal, Config{Concurrent: true})
			batch := batchAt(1, message("quick"), message("1m"))
			batch.Streamed = streamed
			got := r.send("front", batch)
			wantReply(t, got, wirefmt.OutboxTaken, 1)
			wantEqual(t, "wait", got.took, wait)
			wantEffects(t, r.Inbox, "quick")
		})
	}
}

func TestStreamedBatchesContinueAfterEachSlowHandler(t *testing.T) {
	inBothModes(t, func(t *testing.T, cfg Config) {
		r := newReceiver(t, slowJournal, cfg)
		first := r.startSend("front", streamedAt(1, message("51ms"), skipped(2), message("52ms"), message("53ms")))
		second := r.send("front", streamedAt(6, message("54ms")))
		if got := first(); got.err != nil || got.value.Last < 5 {
			t.Errorf("got %+v, want an answer after the whole batch", got)
		}
		wantReply(t, second, wirefmt.OutboxTaken, 6)
		wantEqual(t, "time", second.took, 210*time.Millisecond)
		wantEqual(t, "duplicates", r.Stats().Duplicates, 0)
		wantEffects(t, r.Inbox, "51ms", "52ms", "53ms", "54ms")
	})
}

func TestStreamedBatchWaitsAtAGapOnlyIfTheGapCanClose(t *testing.T) {
	for body, want := range map[string]time.Duration{"fail": 0, strings.Repeat("large result ", 50): 0, "handled": time.Second} {
		runSimulated(t, fmt.Sprintf("%.12s", body), func(t *testing.T) {
			r := newReceiver(t, func(ctx context.Context, tx *Tx, m Message) error {
				tx.SetResult(m.Body)
				return slowJournal(ctx, tx, m)
			}, Config{})
			later := r.startSend("front", streamedAt(3, message("later")))
			first := streamedAt(1, withResult(body, 1000))
			first.ReplyKiB = 1
			r.send("front", first)
			got := later()
			wantEqual(t, "verdict", got.value.Verdict, wirefmt.OutboxGap)
			wantEqual(t, "wait", got.took, want)
		})
	}
}

func TestSlowHandlerCannotCommitAfterItsSenderWasForgotten(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newReceiver(t, slowJournal, Config{Concurrent: true})
		batch := batchAt(1, message("1m"))
		r.send("front", batch)
		if n, err := r.Forget(t.Context(), "front"); n != 1 || err != nil {
			t.Fatalf("got %d streams and %v, want 1", n, err)
		}
		time.Sleep(time.Minute)
		wantReply(t, r.send("front", batch), wirefmt.OutboxNotNow, 0)
		wantEffects(t, r.Inbox)
	})
}

// If an earlier message's commit has failed, a slow handler must not advance the watermark past that message.
func TestSlowHandlerCannotCommitPastALostMessage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newReceiver(t, slowJournal, Config{Concurrent: true})
		r.send("front", batchAt(1, message("first")))
		r.breakDisk()
		wantRejection(t, r.send("front", batchAt(2, message("lost"), message("1m"))), wirefmt.StatusBusy)
		r.repairDisk()
		time.Sleep(2 * time.Minute)
		wantReply(t, r.send("front", batchAt(2)), wirefmt.OutboxTaken, 1)
		wantEffects(t, r.Inbox, "first")
	})
}
