package parley

import (
	"sync"

	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/monitor/meter"
	"github.com/parley-mesh/parley/status"
)

// Limits returns the limits at which the node rejects or delays work, with the current usage of each. Caches
// are omitted, because they are full in normal operation.
func (n *Node) Limits() []status.Limit {
	casts := n.Broadcast.Stats()
	usage := append(friend.Of(n.Cluster).Usage(), friend.Of(n.Mail).Usage()...)
	usage = append(usage,
		meter.Count("broadcast_queue", casts.QueueMessages, casts.MaxQueueMessages, ""),
		meter.Bytes("broadcast_queue_bytes", casts.QueueBytes, casts.MaxQueueBytes, ""))
	usage = append(usage, friend.Of(n.Topics).Usage()...)
	if n.Outbox != nil {
		usage = append(usage, friend.Of(n.Outbox).Usage()...)
	}
	if shared := n.sharedOutbox.Load(); shared != nil {
		for _, limit := range friend.Of(shared).Usage() {
			limit.Name, limit.Setting = "shared_"+limit.Name, ""
			usage = append(usage, limit)
		}
	}
	if n.Inbox != nil {
		usage = append(usage, friend.Of(n.Inbox).Usage()...)
	}
	limits := make([]status.Limit, len(usage))
	for i, u := range usage {
		limits[i] = status.Limit(u)
	}
	n.moreLimits.mu.Lock()
	sources := n.moreLimits.all
	n.moreLimits.mu.Unlock()
	for _, read := range sources {
		limits = append(limits, read()...)
	}
	return limits
}

// AddLimits adds application-defined limits to [Node.Limits], and therefore to metrics, alerts and "parley
// doctor". Their names must be unique. The read function may be called concurrently.
func (n *Node) AddLimits(read func() []status.Limit) {
	n.moreLimits.mu.Lock()
	defer n.moreLimits.mu.Unlock()
	n.moreLimits.all = append(n.moreLimits.all, read)
}

type limitSources struct {
	mu  sync.Mutex
	all []func() []status.Limit
}
