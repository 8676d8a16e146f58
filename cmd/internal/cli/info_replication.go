package cli

import (
	"github.com/parley-mesh/parley/internal/monitor/replication"
)

func outboxAtText(outboxAt string) string {
	if len(replication.Servers(outboxAt)) > 1 {
		return "in the replicated outbox at " + outboxAt
	}
	return "in the shared outbox at " + outboxAt
}

// replicationRows describes a server's view of the replicated outbox. s is nil for other nodes.
func replicationRows(s *replication.Status) [][]cell {
	if s == nil {
		return nil
	}
	rows := [][]cell{{{"leader", faint}, leaderCell(s)}}
	for _, server := range s.Servers {
		state := cell{server.Name + " is " + server.Describe(), colourIf(server.State != replication.Current, yellow)}
		if server.SyncTime > 0 && server.Problem == "" {
			state.text += sprintf(" (a sync takes %.1f ms)", server.SyncTime.Seconds()*1000)
		}
		if server.Problem != "" {
			state = cell{state.text + ": " + server.Problem, red}
		}
		if server.Remedy != "" {
			state.text += "; " + server.Remedy
		}
		rows = append(rows, []cell{{"server", faint}, state})
	}
	return append(rows, []cell{{"replica", faint}, {sprintf("log %d bytes, snapshot %d bytes", s.LogBytes, s.SnapshotBytes), plain}})
}

func leaderCell(s *replication.Status) cell {
	switch {
	case s.Leader == "":
		return cell{`none; run "parley doctor" for the cause`, red}
	case s.FailureTolerance <= 0:
		return cell{s.Leader + "; the outbox may stop if one more server fails", yellow}
	}
	return cell{s.Leader + "; the outbox tolerates the failure of " + counted(s.FailureTolerance, "server"), plain}
}
