package inbox

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
	"github.com/parley-mesh/parley/outbox/internal/store"
)

// blockWorker occupies the worker until release is called, so that later operations queue up.
func (r receiver) blockWorker() (release func()) {
	released := make(chan struct{})
	start(func() error {
		return r.Update(context.Background(), func(*Tx) error {
			<-released
			return nil
		})
	})
	return func() { close(released) }
}

func TestFailedUpdateDoesNotAffectOthersInItsCommit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newReceiver(t, journal, Config{MaxWaiting: 1})
		release := r.blockWorker()
		outcomes := []error{nil, errRollback, nil}
		var results []func() error
		for i, outcome := range outcomes {
			results = append(results, start(func() error {
				return r.Update(t.Context(), func(tx *Tx) error {
					return errors.Join(journal(t.Context(), tx, Message{Body: fmt.Append(nil, i)}), outcome)
				})
			}))
		}
		release()
		for i, result := range results {
			wantEqual(t, fmt.Sprint("update ", i, " has its own result"), errors.Is(result(), outcomes[i]), true)
		}
		wantEffects(t, r.Inbox, "0", "2")
		wantEqual(t, "commits", r.Stats().Commits, 1)
	})
}

func TestCommitIsDueAfterSomeTimeOrSize(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newReceiver(t, func(ctx context.Context, tx *Tx, m Message) error {
			switch string(m.Body) {
			case "2 MiB":
				tx.top().bytes = 2 << 20
				return nil
			case "1 byte":
				tx.top().bytes = 1
				return nil
			}
			return slowJournal(ctx, tx, m)
		}, Config{})
		wantReply(t, r.send("slow", batchAt(1, message("19ms"), message("1ms"), message(""))), wirefmt.OutboxTaken, 2)
		wantReply(t, r.send("large", batchAt(1, message("2 MiB"), message("2 MiB"), message("1 byte"), message(""))), wirefmt.OutboxTaken, 3)
	})
}

func TestFinishedJobDoesNotWaitForASlowHandlerBehindIt(t *testing.T) {
	for _, next := range []string{"message", "job"} {
		runSimulated(t, next, func(t *testing.T) {
			r := newReceiver(t, func(ctx context.Context, tx *Tx, m Message) error {
				if len(m.Body) == 0 {
					return nil
				}
				tx.Get("journal", []byte("key"))
				return slowJournal(ctx, tx, m)
			}, Config{Concurrent: true})
			group, release := groupContext(t), r.blockWorker()
			finished := r.startJob(group, newJob(1, ""))
			if next == "job" {
				defer r.startJob(group, newJob(2, "500ms"))()
			} else {
				r.served["front"] = 10 // lowers this sender's priority, so that the job goes first
				defer r.startSend("front", batchAt(1, message("500ms")))()
			}
			release()
			wantEqual(t, "wait", finished().took, 0)
		})
	}
}

func TestWaitingBytesAreLimitedPerSenderAndInTotal(t *testing.T) {
	size := wirefmt.OutboxBatchSize + store.RecordOverhead
	for streamed, share := range map[bool]int{false: 2, true: 4} {
		runSimulated(t, fmt.Sprint("streamed=", streamed), func(t *testing.T) {
			r := newReceiver(t, journal, Config{MaxWaiting: 8 * size})
			release := r.blockWorker()
			offer := func(from string) {
				batch := batchAt(1)
				batch.Streamed = streamed
				r.startSend(from, batch)
			}
			for range 8 {
				offer("greedy")
			}
			wantEqual(t, "waiting bytes of one sender", r.Stats().Waiting, share*size)
			for i := range 8 {
				offer(fmt.Sprint("node", i))
			}
			wantEqual(t, "waiting bytes", r.Stats().Waiting, 8*size)
			updated := start(func() error { return r.Update(t.Context(), func(*Tx) error { return nil }) })
			release()
			wantEqual(t, "update with a full queue", updated(), nil)
			synctest.Wait()
			wantEqual(t, "waiting bytes at the end", r.Stats().Waiting, 0)
			wantEqual(t, "senders with a share", len(r.shares), 0)
		})
	}
}

func TestQueuedUpdateDoesNotRunAfterCancellationOrClose(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newReceiver(t, journal, Config{})
		release := r.blockWorker()
		update := func(*Tx) error {
			t.Error("the update has run")
			return nil
		}
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		if err := r.Update(ctx, update); !errors.Is(err, context.DeadlineExceeded) || errors.Is(err, store.ErrUncertain) {
			t.Errorf("got %v, want only a timeout", err)
		}
		queued := start(func() error { return r.Update(t.Context(), update) })
		closed := start(r.Close)
		wantEqual(t, "new update", r.Update(t.Context(), update), store.ErrClosed)
		release()
		wantEqual(t, "queued update", queued(), store.ErrClosed)
		wantEqual(t, "Close", closed(), nil)
	})
}
