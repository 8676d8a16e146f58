package replica

import (
	"cmp"
	"math"
	"slices"
	"time"

	"github.com/hashicorp/raft"
)

// view is the latest report of each server, from which this server makes its decisions.
type view struct {
	self         *report
	reports      map[string]*report // reports of the servers that respond, including this one
	lag          map[string]uint64
	isComplete   bool // every server has been polled at least once
	isRecovering bool // a server is about to start a new generation
}

func (s *Server) view() *view {
	self := s.report()
	s.mu.Lock()
	defer s.mu.Unlock()
	v := &view{
		self:       self,
		reports:    map[string]*report{s.name: self},
		lag:        map[string]uint64{s.name: s.progress.lagOf(self)},
		isComplete: true,
	}
	for _, name := range self.names() {
		switch p := s.peers[name]; {
		case name == s.name:
		case p == nil || !p.wasPolled:
			v.isComplete = false
		case p.report != nil:
			v.reports[name], v.lag[name] = p.report, p.lag
			v.isRecovering = v.isRecovering || p.report.IsRecovering
		}
	}
	return v
}

// leader returns the report of the most recently elected leader, or nil. It ignores other outboxes once this server has data.
func (v *view) leader() (leader *report) {
	for _, r := range v.reports {
		if !r.isLeader() || v.isForeign(r) {
			continue
		}
		if leader == nil || cmp.Or(cmp.Compare(r.Lineage.Generation, leader.Lineage.Generation), cmp.Compare(r.Term, leader.Term)) > 0 {
			leader = r
		}
	}
	return leader
}

func (v *view) isForeign(r *report) bool {
	return !v.self.IsEmpty && !r.IsEmpty && v.self.Lineage.ID != "" && r.Lineage.ID != "" && r.Lineage.ID != v.self.Lineage.ID
}

func (v *view) isUnanimous() bool {
	return !slices.ContainsFunc(v.self.Servers, func(name string) bool {
		r := v.reports[name]
		return r == nil || !slices.Equal(r.Servers, v.self.Servers)
	})
}

// isCurrent reports whether a voter follows leader, and has its recent entries.
func (v *view) isCurrent(id raft.ServerID, leader *report) bool {
	r := v.reports[nodeOf(id)]
	return r != nil && r.Voter == id && r.Leader == leader.Voter && r.Applied > 0 && v.lag[nodeOf(id)] == 0
}

// shortestIdle returns the shortest time since the last change that any server reports. It takes the minimum, so that
// one system clock that jumped ahead during a restart cannot expire every job.
func (v *view) shortestIdle() time.Duration {
	shortest := time.Duration(math.MaxInt64)
	for name, r := range v.reports {
		if v.belongs(name) && r.Idle > 0 {
			shortest = min(shortest, r.Idle)
		}
	}
	return shortest
}

func votersOf(members []raft.Server) (ids []raft.ServerID) {
	for _, m := range members {
		if m.Suffrage == raft.Voter {
			ids = append(ids, m.ID)
		}
	}
	return ids
}

// reachesMajority reports whether a majority of the voters respond to polls, counting this server.
func (v *view) reachesMajority() bool {
	voters, reached := votersOf(v.self.Members), 0
	for _, id := range voters {
		if r := v.reports[nodeOf(id)]; r != nil && r.Voter == id {
			reached++
		}
	}
	return reached > len(voters)/2
}

// failureTolerance returns how many of the given voters can still fail. It is negative if they lack a majority.
func (v *view) failureTolerance(voters []raft.ServerID, leader *report) int {
	current := 0
	for _, id := range voters {
		if v.isCurrent(id, leader) {
			current++
		}
	}
	return current - (len(voters)/2 + 1)
}
