package outbox

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
)

// BenchmarkPut stores messages of 256 bytes, each synced to disk before its Put returns.
func BenchmarkPut(b *testing.B) {
	for _, writers := range []int{1, 16, 256} {
		b.Run(fmt.Sprintf("writers=%d", writers), func(b *testing.B) {
			o := newNetwork().node("node1").open(b, b.TempDir(), Config{MaxBytes: 1 << 40})
			benchPut(b, o, writers)
		})
	}
}

// BenchmarkDelivered measures the time until messages are handled by another node's inbox and removed from the
// outbox.
func BenchmarkDelivered(b *testing.B) {
	for _, writers := range []int{1, 16, 256} {
		b.Run(fmt.Sprintf("writers=%d", writers), func(b *testing.B) {
			w := newNetwork()
			w.node("node2").inbox(b, b.TempDir(), func(_ context.Context, tx *Tx, m Message) error {
				return tx.Put("last", []byte("n"), m.Body)
			})
			o := w.node("node1").open(b, b.TempDir(), Config{MaxBytes: 1 << 40})
			benchPut(b, o, writers)
			flush(b, o)
		})
	}
}

func benchPut(b *testing.B, o *Outbox, writers int) {
	body := make([]byte, 256)
	var next atomic.Int64
	var lives sync.WaitGroup
	before := o.Stats().Commits
	b.ResetTimer()
	for range writers {
		lives.Go(func() {
			for next.Add(1) <= int64(b.N) {
				if _, err := o.Put(context.Background(), "node2", "topic", body, Options{}); err != nil {
					b.Error(err)
					return
				}
			}
		})
	}
	lives.Wait()
	b.ReportMetric(float64(b.N)/b.Elapsed().Seconds(), "msg/s")
	b.ReportMetric(float64(b.N)/float64(max(o.Stats().Commits-before, 1)), "msg/commit")
}
