package parley_test

import (
	"context"
	"errors"
	"slices"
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

func TestStatsCountOnlyUserMessages(t *testing.T) {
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

func TestMissingListenerIsAFaultOnlyForASingleReceiver(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, f := t.Context(), startFleet(t, "web1")
		db := f.Start(parley.Config{Name: "db", Handler: parley.NewMux()})
		f.Converge()
		expect := func(what string, err error, wantFaults int) {
			t.Helper()
			if !errors.Is(err, parley.ErrNoListener) {
				t.Errorf("%s: got %v, want ErrNoListener", what, err)
			}
			for _, n := range []*parley.Node{f.asker, db} {
				failed := slices.DeleteFunc(n.Status.Flows(), func(flow report.Flow) bool { return flow.Outcome == "ok" })
				if len(failed) != wantFaults {
					t.Errorf("after %s, %s has the failed flows %v, want %d", what, n.Cluster.Name(), failed, wantFaults)
				}
			}
			if r, err := db.Status.Report(ctx, report.Query{}); err != nil || len(r.Unheard) != wantFaults {
				t.Errorf("after %s: got the report %+v, %v; want %d unheard topics", what, r, err, wantFaults)
			}
		}
		expect("a query of all nodes", f.ask(t, parley.AllNodes, parley.QueryOptions{})["db"], 0)
		expect("a query of one node", f.ask(t, "db", parley.QueryOptions{})["db"], 0)
		receipt, _ := f.asker.Broadcast.Reliable(ctx, "name", []byte("{}"))
		expect("a reliable broadcast", receipt.Failed["db"], 0)
		_, err := f.asker.Mail.Request(ctx, "db", "name", nil)
		expect("a request", err, 1)
	})
}
