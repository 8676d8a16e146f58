package inbox

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
)

func TestStreamedBatchWaitsForThoseBeforeIt(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		b := openTemporary(t, journal)
		stream := newStream()
		var wg sync.WaitGroup
		for _, seq := range []uint64{3, 9, 2, 4, 1} {
			wg.Go(func() {
				item := wirefmt.OutboxItem{Put: time.Now(), Topic: "topic", Body: fmt.Append(nil, seq)}
				body, _ := (&wirefmt.OutboxBatch{Stream: stream, First: seq, Streamed: true, Items: []wirefmt.OutboxItem{item}}).Append(nil)
				answer, err := b.Accept(t.Context(), "node1", body)
				reply, _ := wirefmt.ParseOutboxReply(answer)
				wantGap := seq == 9
				if err != nil || (reply.Verdict == wirefmt.OutboxGap) != wantGap || !wantGap && reply.Last != seq {
					t.Errorf("batch %d: got %+v, %v, want an acknowledgment up to it (a gap for batch 9)", seq, reply, err)
				}
			})
			time.Sleep(10 * time.Millisecond)
		}
		wg.Wait()
		wantEffects(t, b, "1", "2", "3", "4")
	})
}

// The handler fails for the second batch, and the first batch is then repeated. The failure must still be reported
// without running the handler again.
func TestAnswerToAnEarlierBatchDoesNotHideAFailure(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var calls atomic.Int64
		b := openTemporary(t, func(_ context.Context, _ *Tx, m Message) error {
			if m.Seq == 1 {
				return nil
			}
			calls.Add(1)
			time.Sleep(time.Minute)
			return ErrNever
		})
		stream := newStream()
		item := wirefmt.OutboxItem{Put: time.Now(), Topic: "topic"}
		send := func(seq uint64) (wirefmt.OutboxReply, error) {
			body, _ := (&wirefmt.OutboxBatch{Stream: stream, First: seq, Streamed: true, Items: []wirefmt.OutboxItem{item}}).Append(nil)
			answer, err := b.Accept(t.Context(), "node1", body)
			if err != nil {
				return wirefmt.OutboxReply{}, err
			}
			return wirefmt.ParseOutboxReply(answer)
		}
		_, _ = send(1)
		_, _ = send(2) // rejected as busy while the handler runs
		time.Sleep(time.Minute)
		_, _ = send(1)
		reply, err := send(2)
		if err != nil || reply.Note != wirefmt.NoteNever || calls.Load() != 1 {
			t.Errorf("got %d handler calls and %+v, %v, want 1 call and NoteNever", calls.Load(), reply, err)
		}
		time.Sleep(time.Minute) // lets an unexpected second call finish
	})
}

// The Inbox rejects malformed batches, batches beyond MaxWaiting, cancelled calls and calls after Close.
func TestInboxRefuses(t *testing.T) { synctest.Test(t, testInboxRefuses) }

func testInboxRefuses(t *testing.T) {
	stuck, at := make(chan struct{}), make(chan struct{}, 10)
	b := new(fakeNode).open(t, "", func(context.Context, *Tx, Message) error {
		at <- struct{}{}
		<-stuck
		return nil
	}, Config{MaxWaiting: 1000})
	wantStatus := func(err error, want wirefmt.Status) {
		t.Helper()
		r, ok := errors.AsType[*refusal](err)
		if !ok || r.ReplyStatus() != want {
			t.Errorf("got %v, want status %v", err, want)
		}
	}
	_, err := b.Accept(t.Context(), "node1", []byte("hello"))
	wantStatus(err, wirefmt.StatusMalformed)
	batch := wirefmt.OutboxBatch{Stream: wirefmt.OutboxStream{1}, First: 1, Items: []wirefmt.OutboxItem{{Put: time.Now(), Body: make([]byte, 800)}}}
	body, err := batch.Append(nil)
	if err != nil {
		t.Fatal(err)
	}
	first := make(chan error)
	go func() {
		_, err := b.Accept(t.Context(), "node1", body)
		first <- err
	}()
	<-at
	_, err = b.Accept(t.Context(), "node3", body)
	wantStatus(err, wirefmt.StatusBusy)
	close(stuck)
	if err := <-first; err != nil {
		t.Error(err)
	}
	over, cancel := context.WithCancel(t.Context())
	cancel()
	if _, err := b.Accept(over, "node1", body); err == nil {
		t.Error("Accept succeeded with a cancelled context")
	}
	if s := b.Stats(); s.Malformed != 1 || s.Busy != 1 || s.Handled != 1 {
		t.Errorf("stats = %+v, want Malformed 1, Busy 1 and Handled 1", s)
	}
	testwait.For(t, "nothing waits", func() bool { return b.Stats().Waiting == 0 })
	b.Close()
	_, err = b.Accept(t.Context(), "node1", body)
	wantStatus(err, wirefmt.StatusClosing)
}

// A sender that floods the Inbox exhausts only its own share of MaxWaiting.
func TestFloodingSenderLeavesCapacityForOthers(t *testing.T) {
	t.Parallel()
	stuck, at := make(chan struct{}), make(chan struct{}, 10)
	b := new(fakeNode).open(t, "", func(context.Context, *Tx, Message) error {
		at <- struct{}{}
		<-stuck
		return nil
	}, Config{MaxWaiting: 4000})
	var calls sync.WaitGroup
	defer calls.Wait()
	defer close(stuck)
	offer := func(from string) {
		calls.Go(func() {
			_, _ = sendBatch(t, b, from, newStream(), message(strings.Repeat("x", 300)))
		})
	}
	offer("mallory")
	<-at
	for range 9 {
		offer("mallory")
	}
	testwait.For(t, "the sender's share is used up", func() bool { return b.Stats().Busy == 8 })
	offer("honest")
	testwait.For(t, "another sender's batch is queued", func() bool {
		b.mu.Lock()
		defer b.mu.Unlock()
		return b.shares["honest"] > 0
	})
}

// The least recently served sender goes first, so a slow handler eventually reaches every sender.
func TestSendersAreServedFairly(t *testing.T) { synctest.Test(t, testSendersAreServedFairly) }

func testSendersAreServedFairly(t *testing.T) {
	begun, goOn := make(chan string), make(chan struct{})
	b := openTemporary(t, func(_ context.Context, _ *Tx, m Message) error {
		begun <- m.From
		<-goOn
		return nil
	})
	var calls sync.WaitGroup
	defer calls.Wait()
	next := make(map[string]uint64)
	waits := func(from string) {
		t.Helper()
		batch := wirefmt.OutboxBatch{
			Stream: wirefmt.OutboxStream{1, byte(next[from])}, First: 1,
			Items: []wirefmt.OutboxItem{{Put: time.Now(), Topic: "topic"}},
		}
		next[from]++
		body, err := batch.Append(nil)
		if err != nil {
			t.Fatal(err)
		}
		b.mu.Lock()
		before := b.waiting
		b.mu.Unlock()
		calls.Go(func() {
			if _, err := b.Accept(t.Context(), from, body); err != nil {
				t.Errorf("%s: %v", from, err)
			}
		})
		testwait.For(t, from+" waits", func() bool {
			b.mu.Lock()
			defer b.mu.Unlock()
			return b.waiting > before
		})
	}
	waits("first")
	if from := <-begun; from != "first" {
		t.Errorf("served %s, want first", from)
	}
	waits("first")
	waits("second")
	for _, want := range []string{"second", "first"} {
		goOn <- struct{}{}
		if from := <-begun; from != want {
			t.Errorf("served %s, want %s", from, want)
		}
	}
	goOn <- struct{}{}
}
