package status

import (
	"cmp"
	"context"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/monitor/replication"
)

const (
	serverQueryTime = 3 * time.Second
	confirmedFor    = 30 * time.Second // how long a server stays trusted without another query
	unconfirmedFor  = time.Second      // how long a negative answer is cached; limits the queries that other nodes can cause
)

// serverCache caches what the configured outbox servers last reported about their peers.
type serverCache struct {
	asking await.Mutex
	latest atomic.Pointer[serverAnswer]
}

type serverAnswer struct {
	servers []string
	time    time.Time
}

func (c *serverCache) lookUp(node string) (isServer, isKnown bool) {
	answer := c.latest.Load()
	if answer == nil {
		return false, false
	}
	if slices.Contains(answer.servers, node) {
		return true, time.Since(answer.time) < confirmedFor
	}
	return false, time.Since(answer.time) < unconfirmedFor
}

// isOutboxServer reports whether any of this node's configured outbox servers lists node as a server. That matters
// while servers are being replaced, when the lists differ. It grants no additional trust, because a server's peers can
// already alter all of its jobs.
func (r *Reporter) isOutboxServer(node string) bool {
	if isServer, isKnown := r.servers.lookUp(node); isKnown {
		return isServer
	}
	r.servers.asking.Lock()
	defer r.servers.asking.Unlock()
	if isServer, isKnown := r.servers.lookUp(node); isKnown {
		return isServer
	}
	servers := r.askForServers(node)
	r.servers.latest.Store(&serverAnswer{servers, time.Now()})
	return slices.Contains(servers, node)
}

// askForServers asks the configured servers for their peers. It stops waiting as soon as one of them reports node.
func (r *Reporter) askForServers(node string) []string {
	ctx, cancel := context.WithTimeout(r.ctx, serverQueryTime+10*r.LongestRoundTrip())
	defer cancel()
	listed := replication.Servers(r.OutboxAt())
	known := make([][]string, len(listed))
	var queries sync.WaitGroup
	for i, server := range listed {
		queries.Go(func() {
			answer, err := r.Ask(ctx, server, Query{Peer: noPeer})
			if err != nil || answer.Report.Replication == nil {
				return
			}
			for _, peer := range answer.Report.Replication.Servers {
				known[i] = append(known[i], peer.Name)
			}
			if slices.Contains(known[i], node) {
				cancel()
			}
		})
	}
	queries.Wait()
	return slices.Concat(known...)
}

// ClusterOutboxAt returns the --outbox-at value that a new node needs, or "" if the cluster has no shared outbox. It
// prefers a server's list, because this node's may be missing or outdated.
func (r *Reporter) ClusterOutboxAt(ctx context.Context) string {
	ctx, cancel := context.WithTimeout(ctx, serverQueryTime)
	defer cancel()
	server := friend.Of(r.parts.Cluster).FindMemberOffering(ctx, replication.Service)
	if server == "" {
		return r.OutboxAt()
	}
	report, _ := r.AskBacklog(ctx, server, "")
	return cmp.Or(report.OutboxAt, r.OutboxAt())
}
