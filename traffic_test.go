package parley_test

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/outbox"
	"github.com/parley-mesh/parley/parleytest"
	"github.com/parley-mesh/parley/pubsub"
	report "github.com/parley-mesh/parley/status"
	"github.com/parley-mesh/parley/unicast"
)

func TestOnlyMessagesOfTheUserAreCounted(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, c := t.Context(), parleytest.New(t)
		handler := unicast.HandlerFunc(func(context.Context, unicast.Message) ([]byte, error) { return nil, nil })
		a := c.Start(parley.Config{Name: "a", DataDir: t.TempDir()})
		b := c.Start(parley.Config{Name: "b", DataDir: t.TempDir(), Handler: handler})
		c.Converge()
		check := func(_ any, err error) {
			t.Helper()
			if err != nil {
				t.Fatal(err)
			}
		}
		var before uint64
		counts := func(what string, want uint64) {
			t.Helper()
			time.Sleep(time.Minute)
			from, to := a.Mail.Stats(), b.Mail.Stats()
			sent, handled := from.Send.Sent+from.Request.Sent, to.Send.Handled+to.Request.Handled
			if back := to.Send.Sent + to.Request.Sent; sent != before+want || handled != sent || back != 0 {
				t.Errorf("after %s: %d sent, %d handled and %d sent back; want %d, %[5]d and 0", what, sent, handled, back, before+want)
			}
			before = sent
		}
		ignore := func(context.Context, pubsub.Message) error { return nil }

		check(nil, b.Cluster.Enter("g"))
		check(b.Topics.Subscribe("news", ignore))
		check(a.Topics.Publish(ctx, "unwanted", nil))
		check(b.Topics.Subscribe("work", ignore, pubsub.Group("workers")))
		check(a.Status.Ask(ctx, "b", report.Query{}))
		check(a.Mail.GroupStatsOf(ctx, "b"))
		counts("internal calls", 0)

		check(a.Topics.Publish(ctx, "news", nil))
		counts("a publish", 1)
		check(a.Topics.Publish(ctx, "work", nil))
		counts("a publish to a group", 1)
		check(a.Broadcast.Reliable(ctx, "t", nil))
		counts("a reliable broadcast", 1)
		check(a.Outbox.Put(ctx, "b", "t", nil, outbox.Options{}))
		counts("a stored message", 1)
		check(a.Outbox.Put(ctx, "@g", "t", nil, outbox.Options{}))
		counts("a job", 1)
	})
}
