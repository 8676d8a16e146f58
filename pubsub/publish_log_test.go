package pubsub_test

import (
	"context"
	"log/slog"
	"sync/atomic"
	"testing"
	"time"

	"github.com/parley-mesh/parley/pubsub"
)

// slowLog is a slog.Handler that takes 900 ms to write each record about dropped messages.
type slowLog struct{ lines atomic.Int32 }

func (l *slowLog) Enabled(context.Context, slog.Level) bool { return true }
func (l *slowLog) WithAttrs([]slog.Attr) slog.Handler       { return l }
func (l *slowLog) WithGroup(string) slog.Handler            { return l }

func (l *slowLog) Handle(_ context.Context, r slog.Record) error {
	if r.Message == "published messages dropped" {
		time.Sleep(900 * time.Millisecond)
		l.lines.Add(1)
	}
	return nil
}

func TestPublishDoesNotWaitForTheLog(t *testing.T) {
	simulate(t, func(w *world) {
		var log slowLog
		w.limits = pubsub.Config{QueueBytes: 1, Logger: slog.New(&log)}
		n := w.node("node1")
		w.subscribe(n, "t", func(ctx context.Context, _ pubsub.Message) error {
			<-ctx.Done()
			return nil
		}, pubsub.Group("workers"))
		w.publish(n, "t", "fills the queue")
		time.Sleep(3 * time.Second) // until the handler counts as stalled
		ctx := w.within(500 * time.Millisecond)
		r, err := n.Topics.Publish(ctx, "t", []byte("dropped"))
		w.must(err)
		w.equal("failed receivers", len(r.Failed), 1)
		w.equal("the context after Publish", ctx.Err(), nil)
		w.must(n.Close())
		w.equal("logged before Close returned", log.lines.Load() > 0, true)
	})
}
