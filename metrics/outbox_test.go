package metrics

import (
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/outbox"
	"github.com/parley-mesh/parley/parleytest"
	"github.com/parley-mesh/parley/status"
)

func hostSharedOutbox(t *testing.T, node *parley.Node, dir string) *outbox.Outbox {
	t.Helper()
	box, err := outbox.Open(dir, node.Mail, node.Cluster, outbox.Config{})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = box.Close() })
	friend.Of(node).SetSharedOutbox(box)
	return box
}

func put(t *testing.T, box *outbox.Outbox, to string, opts outbox.Options) outbox.ID {
	t.Helper()
	id, err := box.Put(t.Context(), to, "job", nil, opts)
	if err != nil {
		t.Fatal(err)
	}
	return id
}

func TestSharedOutboxIsReported(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		node, dir := parleytest.New(t).Start(parley.Config{Name: "a", DataDir: t.TempDir()}), t.TempDir()
		scrape := scraper(t, Collector(node))
		shared := hostSharedOutbox(t, node, dir)
		put(t, shared, "@video", outbox.Options{})
		put(t, shared, "@video", outbox.Options{TTL: time.Second})
		time.Sleep(time.Minute)
		put(t, node.Outbox, "b", outbox.Options{})
		scrape(`parley_outbox_messages{state="pending"} 2`, `parley_outbox_messages{state="dead"} 1`, `parley_outbox_oldest_seconds 60`,
			`parley_limit_used{limit="shared_outbox_receivers"} 1`, `parley_store_faults{fault="damaged",store="shared_outbox"} 0`)

		if err := os.WriteFile(filepath.Join(dir, "outbox.db.damaged-1"), nil, 0o600); err != nil {
			t.Fatal(err)
		}
		r, err := node.Status.Report(t.Context(), status.Query{})
		if err != nil || len(r.Waiting) != 2 || r.DeadLetters != 1 || len(r.Stores) != 1 || r.Stores[0].Name != "shared_outbox" {
			t.Errorf("the report is %+v, %v", r, err)
		}

		friend.Of(node).SetSharedOutbox(nil)
		scrape(`parley_outbox_messages{state="pending"} 1`, `parley_outbox_messages{state="dead"} 0`, `parley_outbox_puts_total{outcome="ok"} 3`)
	})
}
