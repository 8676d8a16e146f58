package inbox

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"testing"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
)

func (r receiver) collect(first uint64, items ...wirefmt.OutboxItem) answer[wirefmt.OutboxReply] {
	batch := batchAt(first, items...)
	batch.ReplyKiB = 1
	return r.send("front", batch)
}

func wantOutput(t *testing.T, got *wirefmt.OutboxOutput, size int, missing bool) {
	t.Helper()
	if got == nil || got.Missing != missing || !missing && len(got.Body) != size {
		t.Errorf("got the result %+v, want %d bytes or missing = %v", got, size, missing)
	}
}

func onlyOutput(t *testing.T, got answer[wirefmt.OutboxReply]) *wirefmt.OutboxOutput {
	t.Helper()
	if len(got.value.Outputs) != 1 {
		t.Fatalf("got %+v, want one result", got)
	}
	return &got.value.Outputs[0]
}

func TestLargestResult(t *testing.T) {
	for _, tc := range []struct {
		name                string
		wanted              uint32
		maxMessage, largest int
	}{
		{"limit of the message", 100, 0, 100},
		{"limit of the mailbox", 5000, 500, 372},
		{"limit of the reply", 5000, 0, 896},
	} {
		runSimulated(t, tc.name, func(t *testing.T) {
			node := newNode()
			node.maxMessage = tc.maxMessage
			r, group := node.open(t, "", sizedResult, Config{}), groupContext(t)
			for i, size := range []int{tc.largest, tc.largest + 1} {
				item := withResult(strconv.Itoa(size), tc.wanted)
				got := r.collect(uint64(i+1), item)
				wantOutput(t, onlyOutput(t, got), size, size > tc.largest)
				wantEqual(t, "reported limit", int(got.value.Most), tc.maxMessage)

				job := newJob(byte(i+1), "")
				job.Item = &item
				missing := size > tc.largest && tc.name != "limit of the reply"
				wantOutput(t, r.dispatch(group, job).value.Output, size, missing)
				wantOutput(t, r.query(job).value.Output, size, missing)
			}
		})
	}
}

func TestStoredResultOfAJobObeysALowerLimit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r, job := newReceiver(t, sizedResult, Config{}), newJob(1, "")
		job.Item = new(withResult("400", 1000))
		r.dispatch(groupContext(t), job)
		r.node.maxMessage = 500
		wantOutput(t, r.query(job).value.Output, 0, true)
	})
}

func TestAbsentResultIsExplained(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newReceiver(t, succeed, Config{})
		for range 2 { // the second reply comes from the file
			wantOutput(t, onlyOutput(t, r.collect(1, withResult("", 1))), 0, true)
		}
		got := r.send("old", batchAt(1, withResult("", 1), withResult("", 1)))
		wantReply(t, got, wirefmt.OutboxTaken, 2)
		wantEqual(t, "results for a sender that reads none", len(got.value.Outputs), 0)
	})
}

func TestSlowHandlerStoresItsResult(t *testing.T) {
	inBothModes(t, func(t *testing.T, cfg Config) {
		r := newReceiver(t, func(ctx context.Context, tx *Tx, m Message) error {
			time.Sleep(100 * time.Millisecond)
			return sizedResult(ctx, tx, m)
		}, cfg)
		wantOutput(t, onlyOutput(t, r.collect(1, withResult("7", 10))), 7, false)
	})
}

func TestHandlingStopsOnceResultsFillHalfOfTheReply(t *testing.T) {
	for size, want := range map[int]uint64{243: 3, 244: 2} { // each result has 13 bytes of overhead
		runSimulated(t, fmt.Sprint(size), func(t *testing.T) {
			r := newReceiver(t, sizedResult, Config{})
			items := slices.Repeat([]wirefmt.OutboxItem{withResult(strconv.Itoa(size), 1000)}, 5)
			wantReply(t, r.collect(1, items...), wirefmt.OutboxTaken, want)
			wantEqual(t, "handled", r.Stats().Handled, want)
		})
	}
}

func TestOversizedReplyIsShortenedFromTheEnd(t *testing.T) {
	full := wirefmt.OutboxReply{
		Verdict: wirefmt.OutboxFailed, Text: "boom", Last: 4, Skipped: []wirefmt.OutboxRange{{From: 2, To: 2}, {From: 4, To: 4}},
		Outputs: []wirefmt.OutboxOutput{{Seq: 1, Body: []byte("one")}, {Seq: 3, Body: []byte("three")}},
	}
	limit := int64(1000)
	for _, want := range []string{"4 [{2 2} {4 4}] 2 boom", "3 [{2 2}] 2 ", "2 [{2 2}] 1 ", "1 [] 1 ", "0 [] 0 "} {
		for range 2 { // the second pass sets the limit to the reply's exact size
			body, _ := (&op{reply: full, maxReply: limit}).encodeReply()
			got, err := wirefmt.ParseOutboxReply(body)
			if err != nil {
				t.Fatal(err)
			}
			wantEqual(t, "reply", fmt.Sprintf("%d %v %d %s", got.Last, got.Skipped, len(got.Outputs), got.Text), want)
			limit = int64(len(body))
		}
		limit--
	}
}
