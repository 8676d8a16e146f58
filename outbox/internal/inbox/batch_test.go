package inbox

import (
	"context"
	"errors"
	"fmt"
	"reflect"
	"slices"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
	"github.com/parley-mesh/parley/outbox/internal/delivery"
	"go.etcd.io/bbolt"
)

func succeed(context.Context, *Tx, Message) error { return nil }

func TestHandlerSeesTheFieldsOfAMessage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var got []Message
		r := newReceiver(t, func(_ context.Context, _ *Tx, m Message) error {
			got = append(got, m)
			return nil
		}, Config{})
		item := message("body")
		item.Key, item.Attempt, item.MaxOutput = "key", 3, 1
		r.send("front", batchAt(1, item))
		r.dispatch(groupContext(t), newJob(7, "job"))
		want := []Message{
			{ID: "front/ff000000000000000000000000000000/1", From: "front", Seq: 1, Topic: "topic", Key: "key", Put: item.Put, Body: item.Body, Attempt: 3, WantsResult: true},
			{ID: "front/07000000000000000000000000000000/7", From: "front", Seq: 7, Topic: "topic", Put: item.Put, Body: []byte("job"), Group: "@workers", JobNumber: 7},
		}
		if !reflect.DeepEqual(got, want) {
			t.Errorf("got %+v\nwant %+v", got, want)
		}
	})
}

func TestMessageExpiresBehindASlowOne(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newReceiver(t, slowJournal, Config{})
		late, inTime := message("late"), message("in time")
		late.TTL, inTime.TTL = 10*time.Millisecond, 11*time.Millisecond
		got := r.send("front", batchAt(1, message("10ms"), late, inTime))
		wantReply(t, got, wirefmt.OutboxTaken, 3)
		wantEqual(t, "skipped", fmt.Sprint(got.value.Skipped), "[{2 2}]")
		wantEqual(t, "check", got.value.Check, wirefmt.OutboxCheck(&inTime))
		wantEqual(t, "expired", r.Stats().Expired, 1)
		wantEffects(t, r.Inbox, "10ms", "in time")
	})
}

func TestSkippedMessagesAreCountedOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newReceiver(t, journal, Config{})
		for i, step := range []struct {
			first, skip     uint64
			reason          wirefmt.SkipReason
			skipped, missed uint64
		}{
			{1, 3, wirefmt.SkipGone, 3, 0},
			{1, 3, wirefmt.SkipLost, 3, 0},
			{2, 4, wirefmt.SkipGone, 5, 0},
			{6, 2, wirefmt.SkipLost, 7, 2},
			{8, 3, wirefmt.SkipLost, 10, 5},
			{11, delivery.MinJump, wirefmt.SkipGone, 10, 5},
			{11 + delivery.MinJump, delivery.MinJump, wirefmt.SkipLost, 11, 6},
		} {
			got := r.send("front", batchAt(step.first, wirefmt.OutboxItem{Skip: step.skip, Reason: step.reason}))
			wantReply(t, got, wirefmt.OutboxTaken, step.first+step.skip-1)
			if s := r.Stats(); s.Skipped != step.skipped || s.Missed != step.missed {
				t.Errorf("step %d: got %+v, want %d skipped and %d missed", i, s, step.skipped, step.missed)
			}
		}
		wantEqual(t, "lost range in the log", r.node.log.contains("from=6 to=7"), true)
	})
}

// A sender that was restored from a backup can use a sequence number for a different message.
func TestReusedSequenceNumberIsDetected(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newReceiver(t, journal, Config{})
		a, b, other := message("a"), message("b"), message("other")
		r.send("front", batchAt(1, a, skipped(2), b))
		wantReply(t, r.send("front", batchAt(4, other, a)), wirefmt.OutboxDiverged, 4)
		wantReply(t, r.send("front", batchAt(1, a, skipped(2), other, a)), wirefmt.OutboxDiverged, 4)
		wantReply(t, r.send("front", batchAt(1, a, skipped(2), b)), wirefmt.OutboxTaken, 4)
		got := r.send("front", batchAt(4, skipped(2)))
		wantReply(t, got, wirefmt.OutboxTaken, 5)
		wantEqual(t, "check of a skipped item", got.value.Check, 0)
		wantEffects(t, r.Inbox, "a", "b")
	})
}

func TestRestoredSenderLearnsOfAllSkippedRangesOrDiverges(t *testing.T) {
	for _, ranges := range []uint64{KeptSkips, KeptSkips + 1} {
		runSimulated(t, fmt.Sprint(ranges), func(t *testing.T) {
			r := newReceiver(t, succeed, Config{})
			last := 2*ranges + 1
			r.send("front", batchAt(1, slices.Repeat([]wirefmt.OutboxItem{skipped(1), message("")}, int(ranges))...))
			r.send("front", batchAt(last, message("")))

			got := r.send("front", batchAt(1))
			if ranges == KeptSkips {
				wantReply(t, got, wirefmt.OutboxTaken, last)
				wantEqual(t, "ranges", len(got.value.Skipped), KeptSkips)
			} else {
				wantReply(t, got, wirefmt.OutboxDiverged, last)
			}
			got = r.send("front", batchAt(4))
			wantReply(t, got, wirefmt.OutboxTaken, last)
			wantEqual(t, "ranges after the second", len(got.value.Skipped), int(ranges)-2)
		})
	}
}

func TestStreamStopsWhileAReplyCannotListMoreRanges(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const n = wirefmt.MaxOutboxItems
		r := newReceiver(t, succeed, Config{})
		items := slices.Repeat([]wirefmt.OutboxItem{message(""), skipped(1)}, n/2)
		r.send("front", streamedAt(1, items...))
		r.send("front", streamedAt(n+1, items...))
		wantReply(t, r.send("front", streamedAt(2*n+1, items[:2]...)), wirefmt.OutboxTaken, 2*n)
		wantReply(t, r.send("front", batchAt(2*n+1, items[:2]...)), wirefmt.OutboxTaken, 2*n+2)
	})
}

func TestRedeliveryAfterAFailedCommitTakesEffectOnce(t *testing.T) {
	for name, commit := range map[string]func(*bbolt.Tx) error{
		"not written": func(*bbolt.Tx) error { return syscall.EIO },
		"uncertain":   func(tx *bbolt.Tx) error { return errors.Join(tx.Commit(), syscall.EIO) },
		"disk full":   func(*bbolt.Tx) error { return syscall.ENOSPC },
	} {
		runSimulated(t, name, func(t *testing.T) {
			r := newReceiver(t, slowJournal, Config{})
			batch := streamedAt(1, message("30ms"), message("b"))
			r.Store().SetCommit(commit)
			wantRejection(t, r.send("front", batch), wirefmt.StatusBusy)
			r.repairDisk()
			wantReply(t, r.send("front", batch), wirefmt.OutboxTaken, 2)
			wantEffects(t, r.Inbox, "30ms", "b")
			if s := r.Stats(); s.Handled != 2 || s.Streams != 1 || s.CommitsFailed != 1 || s.Waiting != 0 {
				t.Errorf("got %+v, want 2 handled messages, 1 stream and 1 failed commit", s)
			}
		})
	}
}
