package outbox

import (
	"fmt"
	"sync"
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
