package metrics

import (
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/monitor/replication"
	"github.com/parley-mesh/parley/outbox"
	"github.com/parley-mesh/parley/parleytest"
)

func TestReplication(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		node := parleytest.New(t).Start(parley.Config{Name: "a", Inbox: outbox.InboxConfig{OutboxAt: "c, a,b"}})
		scrape := scraper(t, Collector(node))
		var current atomic.Pointer[replication.Status]
		friend.Of(node).SetReplication(current.Load)
		if text := scrape(`parley_shared_outbox_info{servers="a,b,c"} 1`); strings.Contains(text, "parley_replication_") {
			t.Error("a node that is not a server exports replication metrics")
		}

		current.Store(&replication.Status{Leader: "a", Term: 7, FailureTolerance: 1, Servers: []replication.Server{
			{Name: "a", State: replication.Current, SyncTime: 250 * time.Millisecond},
			{Name: "b", State: replication.Stopped, Problem: "the disk is full"},
		}})
		scrape("parley_replication_has_leader 1\n", "parley_replication_is_leader 1\n", "parley_replication_term 7\n",
			"parley_replication_failure_tolerance 1\n", "parley_replication_problem 0\n", "parley_replication_sync_seconds 0.25\n",
			`parley_replication_servers{state="stopped"} 1`, `parley_replication_servers{state="missing"} 0`)

		current.Store(&replication.Status{Servers: []replication.Server{{Name: "a", State: replication.Stopped, Problem: "the disk is full"}}})
		scrape("parley_replication_has_leader 0\n", "parley_replication_is_leader 0\n", "parley_replication_problem 1\n")
	})
}
