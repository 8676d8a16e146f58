package status

import (
	"context"
	"log/slog"
	"slices"
	"strings"
	"time"

	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/monitor/replication"
)

const (
	localJobRetention     = 24 * time.Hour // long enough to cover a daily job
	localJobCheckInterval = time.Minute
)

// NoteLocalJob records that a group job was stored in the local outbox. At most once a minute, it checks in the
// background whether the cluster has a shared outbox, and if so logs a warning.
func (a reporterAPI) NoteLocalJob(log *slog.Logger) {
	r := a.r
	r.mu.Lock()
	defer r.mu.Unlock()
	if time.Since(r.localJobAt) >= localJobCheckInterval && r.ctx.Err() == nil {
		r.localJobAt = time.Now()
		r.wg.Go(func() { r.warnOfLocalJob(log) })
	}
}

func (r *Reporter) warnOfLocalJob(log *slog.Logger) {
	const (
		message  = "a group job was stored on this node's disk although the cluster has a shared outbox; other nodes cannot look it up, and its idempotency key applies only here"
		embedded = "a Go program must store shared jobs through an agent, with package client"
	)
	if servers := friend.Of(r).OutboxAt(); servers != "" {
		log.Warn(message, "outbox_at", servers, "remedy", embedded)
		return
	}
	ctx, cancel := context.WithTimeout(r.ctx, serverQueryTime)
	defer cancel()
	if server := friend.Of(r.parts.Cluster).FindMemberOffering(ctx, replication.Service); server != "" {
		log.Warn(message, "remedy", "restart this agent with the same --outbox-at as "+server+"; "+embedded)
	}
}

func (r *Reporter) outboxUsage(handlers []Handler) replication.Usage {
	r.mu.Lock()
	usage := replication.Usage{StoresLocally: time.Since(r.localJobAt) < localJobRetention}
	r.mu.Unlock()
	self, _ := r.parts.Cluster.Member(r.parts.Cluster.Name())
	for service := range self.Services {
		if group, ok := strings.CutPrefix(service, cluster.GroupService); ok {
			usage.Groups = append(usage.Groups, "@"+group)
		}
	}
	for _, box := range r.outboxes.all() {
		if box.name == sharedStore {
			groups, _ := friend.Of(box.Outbox).Backlog() // the names are complete even after an error
			for _, g := range groups {
				usage.JobGroups = append(usage.JobGroups, g.Name)
			}
		}
	}
	slices.Sort(usage.Groups)
	slices.Sort(usage.JobGroups)
	if len(usage.Groups) > 0 {
		usage.Denials = r.serverDenials(jobTopics(handlers))
	}
	return boundUsage(usage)
}

func boundUsage(u replication.Usage) replication.Usage {
	u.Groups, u.JobGroups, u.Denials = first(maxList, u.Groups), first(maxList, u.JobGroups), first(maxForbidden, u.Denials)
	return u
}
