package status

import (
	"slices"
	"strings"

	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/monitor/replication"
)

func (r *Reporter) outboxUsage(handlers []Handler) replication.Usage {
	var usage replication.Usage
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
