package inbox

import (
	"bytes"
	"context"
	"encoding/binary"
	"strconv"
	"testing"

	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
	"github.com/parley-mesh/parley/internal/testutil/property"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"pgregory.net/rapid"
)

// sizedResult is a handler that reads the size of its result from the body.
func sizedResult(_ context.Context, tx *Tx, m Message) error {
	size, err := strconv.Atoi(string(m.Body))
	tx.SetResult(bytes.Repeat([]byte{byte(m.Seq)}, size))
	return err
}

// outputBytes returns the total that b has recorded for its stored results.
func outputBytes(b *Inbox) (total int64) {
	value, _ := readCommitted(b.store, outputBucket, []byte(outputTotal))
	total, _ = binary.Varint(value)
	return total
}

// The model is a sender that accepts replies of 1 KiB and loses some of them.
func TestEachAcknowledgedMessageComesWithItsResult(t *testing.T) {
	property.Check(t, testwait.Size(40, 400), func(t *rapid.T) {
		rapid.SyncTest(t, func(t *rapid.T) {
			node, calls := newNode(), make(map[uint64]int)
			b, err := Open("", node, node, func(ctx context.Context, tx *Tx, m Message) error {
				calls[m.Seq]++
				return sizedResult(ctx, tx, m)
			}, node.config(Config{}))
			if err != nil {
				t.Fatal(err)
			}
			defer b.Close()

			const skip, unwanted, tooLarge = -1, -2, 2000
			sizes := rapid.SliceOfN(rapid.SampledFrom([]int{400, 800, 0, 100, skip, unwanted, tooLarge}), 1, 12).Draw(t, "result sizes")
			var items []wirefmt.OutboxItem
			for _, size := range sizes {
				switch size {
				case skip:
					items = append(items, skipped(1))
				case unwanted:
					items = append(items, message("10"))
				default:
					items = append(items, withResult(strconv.Itoa(size), 4000))
				}
			}
			exchange := func(acked uint64) wirefmt.OutboxReply {
				batch := batchAt(acked+1, items[acked:]...)
				batch.ReplyKiB = 1
				request, _ := batch.Append(nil)
				answer, err := b.Accept(t.Context(), "front", request)
				reply, parseErr := wirefmt.ParseOutboxReply(answer)
				if err != nil || parseErr != nil || len(answer) > 1024 {
					t.Fatalf("got %d bytes, %v and %v, want a reply of at most 1 KiB", len(answer), err, parseErr)
				}
				return reply
			}

			var acked uint64
			for acked < uint64(len(items)) {
				for range rapid.IntRange(0, 2).Draw(t, "lost replies") {
					exchange(acked)
				}
				reply := exchange(acked)
				if reply.Last <= acked {
					t.Fatalf("got %+v, want progress after item %d", reply, acked)
				}
				outputs, skips := make(map[uint64]wirefmt.OutboxOutput), make(map[uint64]bool)
				for _, out := range reply.Outputs {
					outputs[out.Seq] = out
				}
				for _, r := range reply.Skipped {
					for seq := r.From; seq <= r.To; seq++ {
						skips[seq] = true
					}
				}
				for seq := acked + 1; seq <= reply.Last; seq++ {
					size := sizes[seq-1]
					out, found := outputs[seq]
					if skips[seq] != (size == skip) || (calls[seq] == 1) == (size == skip) {
						t.Fatalf("item %d: got %d calls and skipped = %v for the size %d", seq, calls[seq], skips[seq], size)
					}
					if found != (size >= 0) || out.Missing != (size == tooLarge) || found && !out.Missing && !bytes.Equal(out.Body, bytes.Repeat([]byte{byte(seq)}, size)) {
						t.Fatalf("item %d: got %+v (found = %v) for the size %d", seq, out, found, size)
					}
				}
				acked = reply.Last
			}
			exchange(acked)
			if keys, total := outputKeys(b), outputBytes(b); len(keys) > 0 || total != 0 {
				t.Fatalf("got the results %q with %d bytes after the last acknowledgment, want none", keys, total)
			}
		})
	})
}
