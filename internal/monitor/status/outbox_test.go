package status_test

import (
	"context"
	"log/slog"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/monitor/replication"
	"github.com/parley-mesh/parley/internal/wiring"
	"github.com/parley-mesh/parley/outbox"
	"github.com/parley-mesh/parley/parleytest"
)

var silent = slog.New(slog.DiscardHandler)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// serveSharedOutbox starts a node with a shared outbox. The returned function stores a job there, and returns the job's
// state ten seconds later.
func serveSharedOutbox(t *testing.T, c *parleytest.Cluster, name string) (runJob func() outbox.JobState) {
	n := c.Start(parley.Config{Name: name, Logger: silent})
	cfg := outbox.Config{Logger: silent}
	friend.Of(&cfg).SharedOutbox = true
	box, err := outbox.Open(t.TempDir(), n.Mail, n.Cluster, cfg)
	must(t, err)
	t.Cleanup(func() { box.Close() })
	return func() outbox.JobState {
		id, err := friend.Of(box).Put(t.Context(), "@workers", "job", nil, outbox.Options{Once: true}, wiring.PutOptions{Origin: "web"})
		must(t, err)
		time.Sleep(10 * time.Second)
		job, err := box.Job(id)
		must(t, err)
		return job.State
	}
}

// reportPeers makes n report peers as the servers of its replicated outbox. The returned counter counts how often that
// status is read.
func reportPeers(n *parley.Node, peers ...string) *atomic.Int64 {
	status, reports := new(replication.Status), new(atomic.Int64)
	for _, name := range peers {
		status.Servers = append(status.Servers, replication.Server{Name: name})
	}
	friend.Of(n).SetReplication(func() *replication.Status {
		reports.Add(1)
		return status
	})
	return reports
}

func TestWorkerTrustsThePeersOfItsListedServers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := parleytest.NewSecured(t)
		outgoing, stranger := serveSharedOutbox(t, c, "a"), serveSharedOutbox(t, c, "stranger")
		listed := c.Start(parley.Config{Name: "b", Logger: silent})
		reports := reportPeers(listed, "a", "b", "c")
		reportPeers(c.Start(parley.Config{Name: "unlisted", Logger: silent}), "stranger", "unlisted")
		cfg := parley.Config{Name: "worker", Logger: silent, Inbox: outbox.InboxConfig{OutboxAt: "b,c,d"}}
		cfg.Handler = parley.HandlerFunc(func(context.Context, parley.Message) ([]byte, error) { return nil, nil })
		must(t, c.Start(cfg).Enter("workers"))

		for range 2 {
			if state := outgoing(); state != outbox.JobDone {
				t.Fatalf("a job from the outgoing server is %s, want done", state)
			}
		}
		if n := reports.Load(); n != 1 {
			t.Errorf("two jobs caused %d queries, want 1", n)
		}
		if state := stranger(); state != outbox.JobWaiting {
			t.Errorf("a job from a node that is not a server is %s, want waiting", state)
		}
		if state := outgoing(); state != outbox.JobDone {
			t.Errorf("while the untrusted node keeps retrying, a job from the outgoing server is %s, want done", state)
		}

		reportPeers(listed, "b", "c", "d")
		time.Sleep(30 * time.Second)
		if state := outgoing(); state != outbox.JobWaiting {
			t.Errorf("a job from the replaced server is %s, want waiting", state)
		}
	})
}
