package cli

import (
	"fmt"
	"time"

	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/monitor/backlog"
	"github.com/parley-mesh/parley/internal/text/display"
)

// groupLine is a line of "parley groups --json": a member, or a group that has jobs but no members.
type groupLine struct {
	Group string `json:"group"`
	*api.GroupMember
	Jobs groupJobs `json:"jobs"` // totals for the whole group
}

type groupJobs struct {
	backlog.Jobs
	Uncounted string `json:"uncounted,omitempty"`
}

func groupLines(members []api.GroupMember, stored backlog.Summary) (lines []groupLine) {
	jobs := make(map[string]backlog.Jobs)
	for _, g := range stored.Groups {
		jobs[g.Name] = g.Jobs
	}
	hasMember := make(map[string]bool)
	for _, m := range members {
		hasMember[m.Group] = true
		lines = append(lines, groupLine{m.Group, &m, groupJobs{jobs[m.Group], stored.Uncounted}})
	}
	for _, g := range stored.Groups {
		if !hasMember[g.Name] {
			lines = append(lines, groupLine{g.Name, nil, groupJobs{g.Jobs, stored.Uncounted}})
		}
	}
	return lines
}

func isolationNote(g backlog.Group) string {
	return sprintf(`%s: %s in isolation after repeated worker crashes; each runs alone in its worker, so other slots stay idle`,
		display.Word(g.Name), display.Count(int(g.Isolated), "job"))
}

func backlogRows(members []api.GroupMember, groups []backlog.Group) [][]cell {
	size := make(map[string]int)
	for _, m := range members {
		size[m.Group]++
	}
	rows := [][]cell{{{"JOBS FOR", faint}, {"MEMBERS", faint}, {"WAITING", faint}, {"DELAYED", faint}, {"RUNNING", faint}, {"DEAD", faint}, {"OLDEST", faint}}}
	for _, g := range groups {
		oldest := "-"
		if g.Waiting > 0 {
			oldest = (time.Duration(g.OldestSeconds) * time.Second).String()
		}
		rows = append(rows, []cell{
			{g.Name, bold}, {fmt.Sprint(size[g.Name]), colourIf(size[g.Name] == 0, yellow)},
			{fmt.Sprint(g.Waiting), plain}, {fmt.Sprint(g.Delayed), plain}, {fmt.Sprint(g.Running), plain},
			{fmt.Sprint(g.Dead), colourIf(g.Dead > 0, red)}, {oldest, plain},
		})
	}
	return rows
}
