package status_test

import (
	"errors"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/internal/monitor/replication"
	"github.com/parley-mesh/parley/internal/wiring"
	"github.com/parley-mesh/parley/outbox"
	"github.com/parley-mesh/parley/parleytest"
)

// wantPut stores a job, and expects a refusal that contains the given text, or success if that is empty.
func wantPut(t *testing.T, n *parley.Node, to, key, refusal string) {
	t.Helper()
	_, err := n.Outbox.Put(t.Context(), to, "job", nil, outbox.Options{Key: key})
	if refusal == "" && err != nil || refusal != "" && (!errors.As(err, new(*wiring.LocalJobError)) || !strings.Contains(err.Error(), refusal)) {
		t.Errorf("Put for %s = %v, want the refusal %q", to, err, refusal)
	}
}

const atHost = "shared outbox at host"

func TestGroupJobsAreNotStoredLocallyByAccident(t *testing.T) {
	for name, c := range map[string]struct {
		outboxAt, refusal    string
		isAdvertised, isLeaf bool
		otherServices        int // number of extra services, which crowd the outbox's advertisement out of the gossip metadata
	}{
		"no shared outbox":    {},
		"no flag":             {isAdvertised: true, refusal: atHost},
		"leaf without a flag": {isAdvertised: true, isLeaf: true, otherServices: 20, refusal: atHost},
		"embedded worker":     {outboxAt: "host", refusal: atHost},
		"local by choice":     {isAdvertised: true, outboxAt: ":local"},
		"worker by choice":    {isAdvertised: true, outboxAt: "host,:local"},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				nodes := parleytest.NewSecured(t)
				host := nodes.Start(parley.Config{Name: "host", Logger: silent})
				for i := range c.otherServices {
					must(t, host.Cluster.Advertise(fmt.Sprint("service", i), ":80"))
				}
				if c.isAdvertised {
					must(t, host.Cluster.Advertise(replication.Service, ":7946"))
				}
				cfg := parley.Config{Name: "web", DataDir: t.TempDir(), Logger: silent}
				cfg.Inbox.OutboxAt = c.outboxAt
				if c.isLeaf {
					cfg.Cluster.Leaf, cfg.Cluster.LeavesOnDemand = cluster.LeafAlways, true
				}
				web := nodes.Start(cfg)
				wantPut(t, web, "@workers", "", c.refusal)
				wantPut(t, web, "host", "", "")
			})
		})
	}
}

func TestLocalJobsAreRefusedWhileTheHostIsDown(t *testing.T) {
	for name, stop := range map[string]func(*parleytest.Cluster){
		"crash":    func(c *parleytest.Cluster) { c.Kill("host") },
		"shutdown": func(c *parleytest.Cluster) { c.Stop("host") },
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				nodes := parleytest.New(t)
				host := nodes.Start(parley.Config{Name: "host", Logger: silent})
				web := nodes.Start(parley.Config{Name: "web", DataDir: t.TempDir(), Logger: silent})
				wantPut(t, web, "@workers", "earlier", "")
				must(t, host.Cluster.Advertise(replication.Service, ":7946"))
				time.Sleep(5 * time.Second)
				wantPut(t, web, "@workers", "", atHost)
				wantPut(t, web, "@workers", "earlier", "")
				stop(nodes)
				time.Sleep(time.Minute)
				wantPut(t, web, "@workers", "", atHost)
			})
		})
	}
}

func TestOnlyANodeThatHasJoinedBeforeStoresGroupJobsOffline(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		nodes, dir := parleytest.New(t), t.TempDir()
		nodes.Start(parley.Config{Name: "seed", Logger: silent})
		start := func() *parley.Node {
			n, err := parley.Start(nodes.Config(parley.Config{Name: "web", DataDir: dir, Logger: silent}))
			must(t, err)
			return n
		}
		web := start()
		wantPut(t, web, "@workers", "", "has not reached its cluster")
		wantPut(t, web, "seed", "", "")
		must(t, web.Join(t.Context()))
		wantPut(t, web, "@workers", "", "")
		must(t, web.Shutdown(t.Context()))

		nodes.Kill("seed")
		wantPut(t, start(), "@workers", "", "")
	})
}
