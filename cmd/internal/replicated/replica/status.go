package replica

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/internal/monitor/replication"
)

// Status returns this server's view of the outbox, or nil once it has retired.
func (s *Server) Status() *replication.Status {
	s.mu.Lock()
	local := s.local
	s.mu.Unlock()
	if local.isRetired {
		return nil
	}
	view := s.view()
	status := &replication.Status{Term: view.self.Term}
	if local.store != nil {
		stats := local.store.Stats()
		status.LogBytes, status.SnapshotBytes = stats.LogBytes, stats.SnapshotBytes
	}
	if leader := view.leader(); leader != nil && leader.IsServing {
		status.Leader, status.Term = nodeOf(leader.Voter), leader.Term
		status.FailureTolerance = max(view.failureTolerance(votersOf(leader.Members), leader), 0)
	}
	for _, name := range union(view.self.names(), []string{s.name}) {
		server := replication.Server{Name: name, State: view.stateOf(name), Lag: view.lag[name]}
		if r := view.reports[name]; r != nil {
			server.Problem, server.Remedy, server.SyncTime = r.Problem.Text, r.Problem.Remedy, r.SyncTime
		}
		status.Servers = append(status.Servers, server)
	}
	return status
}

func (v *view) stateOf(name string) replication.State {
	r, leader := v.reports[name], v.leader()
	switch {
	case r == nil || len(r.Servers) < minServers:
		return replication.Missing
	case r.Problem.IsStopped:
		return replication.Stopped
	case r.Voter == "" || r.IsEmpty:
		return replication.Joining
	case leader == nil && (r.Members == nil || slices.Contains(votersOf(r.Members), r.Voter)):
		return replication.Current
	case leader == nil || !slices.Contains(votersOf(leader.Members), r.Voter):
		return replication.Joining
	case v.isCurrent(r.Voter, leader):
		return replication.Current
	}
	return replication.Lagging
}

// Generation identifies the outbox's current Raft group. It is 0 while this server has none.
func (s *Server) Generation() int64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.local.store == nil {
		return 0
	}
	return s.local.store.Stats().Lineage.Generation
}

// Redirect returns the leader's name, or "" if it is unknown. reason and remedy are for the error that the client
// reports if it reaches no leader.
func (s *Server) Redirect() (leader, reason, remedy string) {
	view := s.view()
	if len(view.self.Servers) == 0 {
		return "", s.name + " is no longer one of its servers", "restart this agent with --outbox-at " + strings.Join(s.cfg.Servers, ",")
	}
	if r := view.leader(); r != nil && r.IsServing {
		leader = nodeOf(r.Voter)
		return leader, "its leader, " + leader + ", did not respond to this agent", `check that node with "parley doctor", and try again`
	}
	var missing, causes []string
	exists := false
	for _, name := range view.self.names() {
		r := view.reports[name]
		exists = exists || r != nil && !r.IsEmpty && !r.CanImport && len(r.Servers) >= minServers
	}
	for _, name := range view.self.names() {
		switch r := view.reports[name]; {
		case r == nil:
			missing = append(missing, name)
		case r.Problem.Text != "":
			causes, remedy = append(causes, name+": "+r.Problem.Text), cmp.Or(remedy, r.Problem.Remedy)
		case !slices.Equal(r.Servers, view.self.Servers):
			causes = append(causes, fmt.Sprintf("%s has --outbox-at %s", name, strings.Join(r.Servers, ",")))
			remedy = cmp.Or(remedy, "give all agents the same --outbox-at")
		case exists && r.IsEmpty:
			causes = append(causes, name+" has no copy of the outbox")
		}
	}
	hasMajority := exists && len(missing)+len(causes) <= len(view.self.names())/2
	if len(missing) > 0 {
		causes = slices.Insert(causes, 0, "missing: "+strings.Join(missing, ", "))
	}
	detail := " (" + strings.Join(causes, "; ") + ")"
	switch {
	case len(causes) == 0:
		return "", "its servers have not elected a leader yet", `try again, or check them with "parley doctor"`
	case hasMajority:
		return "", "its servers have not elected a leader yet" + detail, cmp.Or(remedy, "try again, and start any missing server")
	case !exists:
		return "", "no running server has the outbox, and creating it requires all of them" + detail, cmp.Or(remedy, "start the missing servers")
	}
	if slices.ContainsFunc(missing, s.hasJustLeft) {
		remedy = cmp.Or(remedy, "try again if a missing server is restarting, and otherwise start it with its data")
	}
	return "", "it has no leader, which requires a majority of its servers" + detail,
		cmp.Or(remedy, `start the missing servers with their data, or use "parley outbox recover" if they are lost for good`)
}

// hasJustLeft reports whether a node has recently shut down gracefully. Its data is then intact, so advising a recovery
// could lose jobs.
func (s *Server) hasJustLeft(name string) bool {
	m, _ := s.cfg.Cluster.Member(name)
	return m.Status == cluster.Left && time.Since(m.Since) < 5*time.Minute
}
