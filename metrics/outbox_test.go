package metrics

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/monitor/backlog"
	"github.com/parley-mesh/parley/internal/monitor/status"
	"github.com/parley-mesh/parley/outbox"
	"github.com/parley-mesh/parley/parleytest"
	"github.com/parley-mesh/parley/unicast"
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
		r, err := friend.Of(node).Status().Report(t.Context(), status.Query{})
		if err != nil || len(r.Waiting) != 2 || r.DeadLetters != 1 || len(r.Stores) != 1 || r.Stores[0].Name != "shared_outbox" {
			t.Errorf("got report %+v, %v; want 2 waiting receivers, 1 dead letter and the store shared_outbox", r, err)
		}

		friend.Of(node).SetSharedOutbox(nil)
		scrape(`parley_outbox_messages{state="pending"} 1`, `parley_outbox_messages{state="dead"} 0`, `parley_outbox_puts_total{outcome="ok"} 3`)
	})
}

func TestGroupBacklog(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, dir := parleytest.New(t), t.TempDir()
		node := c.Start(parley.Config{Name: "a", DataDir: t.TempDir()})
		scrape := scraper(t, Collector(node))
		want := func(waiting, delayed, running, dead, oldest int) {
			t.Helper()
			line := func(state string, n int) string {
				return fmt.Sprintf("parley_group_jobs{group=\"@w\",state=%q} %d\n", state, n)
			}
			scrape(line("waiting", waiting), line("delayed", delayed), line("running", running), line("dead", dead),
				fmt.Sprintf(`parley_group_oldest_job_seconds{group="@w"} %d`, oldest))
		}
		shared := hostSharedOutbox(t, node, dir)
		put(t, shared, "@w", outbox.Options{})
		delayed := put(t, shared, "@w", outbox.Options{At: time.Now().Add(time.Hour)})
		dead := put(t, shared, "@w", outbox.Options{TTL: time.Second})
		local := put(t, node.Outbox, "@w", outbox.Options{})
		time.Sleep(time.Minute)
		want(2, 1, 0, 1, 60)

		_, _ = node.Outbox.Remove(t.Context(), local)
		_ = shared.Close()
		shared = hostSharedOutbox(t, node, dir)
		want(1, 1, 0, 1, 60)

		finish := make(chan struct{})
		worker := c.Start(parley.Config{Name: "b", Handler: parley.Limit(1, unicast.HandlerFunc(func(context.Context, unicast.Message) ([]byte, error) {
			<-finish
			return nil, nil
		}))})
		_ = worker.Enter("w")
		time.Sleep(10 * time.Second)
		_, _ = shared.Retry(t.Context(), delayed)
		time.Sleep(20 * time.Second)
		want(1, 0, 1, 1, 20)

		close(finish)
		_, _ = shared.Remove(t.Context(), dead)
		time.Sleep(10 * time.Second)
		want(0, 0, 0, 0, 0)
	})
}

func TestGroupLabelsAreBounded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		node := parleytest.New(t).Start(parley.Config{Name: "a", DataDir: t.TempDir()})
		for i := range backlog.MaxGroups + 2 {
			go node.Outbox.Put(t.Context(), fmt.Sprint("@g", i), "job", nil, outbox.Options{})
		}
		put(t, node.Outbox, `@z="}`, outbox.Options{})
		put(t, node.Outbox, `@z="}`, outbox.Options{})
		time.Sleep(time.Second)
		text := scraper(t, Collector(node))(`parley_group_jobs{group="other",state="waiting"} 3`, `parley_group_jobs{group="@z=\"}",state="waiting"} 2`)
		if n := strings.Count(text, "parley_group_oldest_job_seconds{"); n != backlog.MaxGroups+1 {
			t.Errorf("got series for %d groups, want MaxGroups+1", n)
		}
	})
}
