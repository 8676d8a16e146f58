package outbox

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley/codec"
)

func TestStreamedBatchWaitsForThoseBeforeIt(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		b := newNetwork().node("node2").inbox(t, "", journal)
		stream := newStream()
		var wg sync.WaitGroup
		for _, seq := range []uint64{3, 9, 2, 4, 1} {
			wg.Go(func() {
				item := codec.OutboxItem{Put: time.Now(), Topic: "topic", Body: fmt.Append(nil, seq)}
				body, _ := (&codec.OutboxBatch{Stream: stream, First: seq, Streamed: true, Items: []codec.OutboxItem{item}}).Append(nil)
				answer, err := b.accept(t.Context(), "node1", body)
				reply, _ := codec.ParseOutboxReply(answer)
				wantGap := seq == 9
				if err != nil || (reply.Verdict == codec.OutboxGap) != wantGap || !wantGap && reply.Last != seq {
					t.Errorf("batch %d: %+v, %v", seq, reply, err)
				}
			})
			time.Sleep(10 * time.Millisecond)
		}
		wg.Wait()
		wantEffects(t, b, "1", "2", "3", "4")
	})
}

// The answer to an earlier batch can leave after the handler for a later one has failed.
func TestAnswerToAnEarlierBatchDoesNotHideAFailure(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var calls atomic.Int64
		b := newNetwork().node("node2").inbox(t, "", func(_ context.Context, _ *Tx, m Message) error {
			if m.Seq == 1 {
				return nil
			}
			calls.Add(1)
			time.Sleep(time.Minute)
			return ErrNever
		})
		stream := newStream()
		item := codec.OutboxItem{Put: time.Now(), Topic: "topic"}
		send := func(seq uint64) (codec.OutboxReply, error) {
			body, _ := (&codec.OutboxBatch{Stream: stream, First: seq, Streamed: true, Items: []codec.OutboxItem{item}}).Append(nil)
			answer, err := b.accept(t.Context(), "node1", body)
			if err != nil {
				return codec.OutboxReply{}, err
			}
			return codec.ParseOutboxReply(answer)
		}
		_, _ = send(1)
		_, _ = send(2) // it is rejected as busy while the handler runs
		time.Sleep(time.Minute)
		_, _ = send(1)
		reply, err := send(2)
		if err != nil || reply.Note != codec.NoteNever || calls.Load() != 1 {
			t.Errorf("%d calls of the handler; %+v, %v", calls.Load(), reply, err)
		}
		time.Sleep(time.Minute) // for a second call to end
	})
}
