package status

import (
	"slices"

	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/monitor/backlog"
)

func (o *outboxes) backlog() (report backlog.Report) {
	for _, box := range o.all() {
		groups, err := friend.Of(box.Outbox).Backlog()
		if err != nil {
			report.Incomplete = backlog.Unreadable
		}
		report.Groups = append(report.Groups, groups...)
		report.HasShared = report.HasShared || box.name == sharedStore
	}
	report.Groups = backlog.Merge(report.Groups)
	return report
}

func (r *Reporter) reportBacklog(group string) backlog.Report {
	report := r.outboxes.backlog()
	selected := slices.DeleteFunc(report.Groups, func(g backlog.Group) bool { return g.Total() == 0 || group != "" && g.Name != group })
	busiest, rest := backlog.Busiest(selected)
	report.Groups = busiest
	if len(rest) > 0 {
		report.Incomplete = backlog.TooManyGroups
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	report.OutboxAt = r.outboxAt
	return report
}
