package doctor

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/parley-mesh/parley/internal/monitor/replication"
	"github.com/parley-mesh/parley/internal/text/display"
)

func (e *evidence) describeServers(servers []replication.Server) string {
	var clauses []string
	for _, s := range servers {
		clause := name(s.Name) + " is " + text(s.Describe())
		if isMissing(s) && e.byName[s.Name] == nil {
			clause += " (no known node has that name)"
		}
		clauses = append(clauses, clause)
	}
	return strings.Join(clauses, "; ") + "."
}

func describeTolerance(s *replication.Status) string {
	if s.FailureTolerance <= 0 {
		return "The outbox is available, but may stop if one more server fails."
	}
	return "The outbox is available, and tolerates the failure of " + display.Count(s.FailureTolerance, "more server") + "."
}

func serverProblems(e *evidence) (found []Finding) {
	byProblem := make(map[string][]*node)
	for n := range e.reporters {
		if own := n.ownReplica(); own.Problem != "" {
			key := own.Problem + own.Remedy
			byProblem[key] = append(byProblem[key], n)
		}
	}
	for _, group := range sorted(byProblem) {
		own, servers := group[0].ownReplica(), namesOf(group)
		f := Finding{
			Result: Warn, Nodes: servers, Title: "The replicated outbox needs attention on " + names(servers),
			Why:     subject(servers, "reports", "report") + ": " + longText(own.Problem) + ".",
			Do:      "To fix that, " + longText(cmp.Or(own.Remedy, "see the log")) + ". Then check the result:",
			Command: command("parley info %s", own.Name),
		}
		if hasLeader(e) {
			f.Why += " " + describeTolerance(e.bestServer().replication())
		} else {
			f.Result, f.Why = Fail, f.Why+" The outbox has no leader."
		}
		if own.State == replication.Stopped {
			f.Result, f.Title = Fail, "The outbox replica of "+names(servers)+" has stopped"
			if group[0].hasFullDisk() {
				f.Result = Note // the disk has its own finding
			}
		}
		found = append(found, f)
	}
	return found
}

func missingLeader(e *evidence) []Finding {
	if len(e.servingNodes()) > 0 || e.listsBlockOutbox() {
		return nil
	}
	s := cmp.Or(e.bestServer().replication(), e.absentServers())
	if s == nil {
		return nil
	}
	const impact = " No node can store or look up group jobs, and no stored job starts."
	absent := slices.DeleteFunc(slices.Clone(s.Servers), replication.Server.Votes)
	f := Finding{
		Result: Fail, Nodes: serverNames(absent), Peers: voters(s), Why: e.describeServers(absent) + impact,
		Command: "parley doctor",
	}
	switch survivors := voters(s); {
	case len(survivors) > len(absent):
		f.Title, f.Nodes = "The replicated outbox has no leader", survivors
		f.Why = "A majority of its servers is running, so a failover is probably in progress." + impact
		f.Do = "If this lasts for more than a few seconds, see the logs of " + names(survivors) + ". To check again:"
	case len(survivors) > 0:
		f.Title = "The replicated outbox has lost its majority"
		f.Do = fmt.Sprintf("Bring back %s with the existing data, and the outbox resumes automatically. "+
			"Only if the data of a majority is permanently lost, stop %s and run `parley outbox recover --data-dir DIRECTORY` there, "+
			"which reports what may be lost.", names(f.Nodes), names(survivors))
		if len(survivors) > 1 {
			f.Do += " Add --yes only on the copy with the latest generation, then the highest term, and then the highest index."
		}
		f.Do += " Then check the result:"
	case !slices.ContainsFunc(absent, isMissing) && len(serverProblems(e)) > 0:
		return nil // all servers are running, and they report what they are waiting for
	default:
		f.Title = "The replicated outbox is waiting for its servers"
		f.Do = "Start every server with --data-dir and the same --outbox-at. A new outbox needs all of them, and an existing one needs " +
			"a majority with their data. Only if that data is permanently lost, run `parley outbox recover` on a surviving copy or a backup. " +
			"Then check the result:"
	}
	return []Finding{f}
}

func (e *evidence) absentServers() *replication.Status {
	var listed []string
	for list := range e.outboxUsers() {
		listed = append(listed, replication.Servers(list)...)
	}
	s := new(replication.Status)
	for _, server := range distinct(listed) {
		if n := e.byName[server]; n != nil && n.alive() {
			return nil
		}
		s.Servers = append(s.Servers, replication.Server{Name: server, State: replication.Missing})
	}
	return s
}

func lostRedundancy(e *evidence) []Finding {
	s := e.bestServer().replication()
	isChanging := e.awaitsList(e.bestServer()) && s.FailureTolerance > 0
	behind := slices.DeleteFunc(slices.Clone(s.Servers), func(server replication.Server) bool {
		n := e.byName[server.Name]
		awaitsChange := isChanging && !server.Votes() && n != nil && n.Report != nil
		return server.State == replication.Current || awaitsChange || n.ownReplica().Problem != ""
	})
	if len(behind) == 0 {
		return nil
	}
	f := Finding{
		Result: Warn, Nodes: serverNames(behind), Peers: []string{s.Leader}, Title: "The replicated outbox has reduced redundancy",
		Why: e.describeServers(behind) + " " + describeTolerance(s), Command: command("parley info %s", s.Leader),
	}
	if s.FailureTolerance <= 0 {
		f.Title = "The replicated outbox has no redundancy"
	}
	var advice []string
	for _, server := range behind {
		if isMissing(server) {
			advice = append(advice, "Start each missing server. If its disk is lost, start it with an empty data directory, never from a backup.")
		} else {
			advice = append(advice, "A running server catches up automatically. If it does not, check its log, disk and network.")
		}
	}
	f.Do = strings.Join(distinct(advice), " ") + " Before you stop another server, check that all are current:"
	return []Finding{f}
}
