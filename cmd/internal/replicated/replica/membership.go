package replica

import (
	"cmp"
	"slices"
	"time"

	"github.com/hashicorp/raft"
)

// minServers is the smallest number of servers of a replicated outbox.
const minServers = 3

// change is one step toward the wanted Raft configuration.
type change struct {
	command raft.ConfigurationChangeCommand
	id      raft.ServerID
}

// wantedNames returns the nodes that should vote. They change only when all listed servers agree on the list, so that
// leaders with different lists do not undo each other's work. A new or recovered outbox adds servers without waiting
// for that.
func (v *view) wantedNames() []string {
	current := nodesOf(v.self.Members)
	if v.isUnanimous() || len(current) < minServers {
		return v.self.Servers
	}
	return current
}

// nextChange returns the leader's next membership change, or nil.
//
// A server first catches up without a vote. The voter that it replaces is removed after its promotion, or just before it
// if that voter is dead and would raise the quorum. No voter is removed unless the remaining ones have a healthy majority.
func (v *view) nextChange() *change {
	wanted, members := v.wantedNames(), v.self.Members
	for _, name := range wanted {
		r := v.reports[name]
		isMember := r != nil && slices.ContainsFunc(members, func(m raft.Server) bool { return m.ID == r.Voter })
		if v.belongs(name) && !isMember {
			return &change{raft.AddNonvoter, r.Voter}
		}
	}

	var ready, obsolete []raft.ServerID
	for _, m := range members {
		name := nodeOf(m.ID)
		isObsolete := !slices.Contains(wanted, name) || v.belongs(name) && v.reports[name].Voter != m.ID
		switch {
		case isObsolete && m.Suffrage != raft.Voter:
			return &change{raft.RemoveServer, m.ID}
		case isObsolete && m.ID != v.self.Voter: // the leader hands over first
			obsolete = append(obsolete, m.ID)
		case m.Suffrage != raft.Voter && v.isCurrent(m.ID, v.self):
			ready = append(ready, m.ID)
		}
	}

	voters := votersOf(members)
	if len(voters) >= len(wanted) && len(voters)+len(ready) > len(wanted) {
		for _, id := range obsolete {
			remaining := slices.DeleteFunc(slices.Clone(voters), func(other raft.ServerID) bool { return other == id })
			if v.failureTolerance(remaining, v.self) >= 0 && (len(ready) == 0 || !v.isCurrent(id, v.self)) {
				return &change{raft.RemoveServer, id}
			}
		}
	}
	if len(ready) > 0 {
		return &change{raft.AddVoter, ready[0]}
	}
	return nil
}

// mayServe reports whether the leader has enough voters. No job is ever acknowledged on a single disk. A new or recovered
// outbox also waits a while for the other running servers, so that its first job already survives the loss of one.
func (v *view) mayServe(uptime time.Duration) bool {
	const formingTime = 10 * time.Second
	voters := len(votersOf(v.self.Members))
	isForming := v.self.Term == 1 && voters < len(v.reports) && uptime < formingTime
	return voters > 1 && !isForming
}

// belongs reports whether a node has opened a store for this server's Raft group.
func (v *view) belongs(name string) bool {
	r := v.reports[name]
	return r != nil && nodeOf(r.Voter) == name && r.Lineage.ID == v.self.Lineage.ID && r.Lineage.Generation == v.self.Lineage.Generation
}

// successor returns the voter that the leader should hand over to, or "". It prefers one whose disk is not slow.
func (v *view) successor(maxSyncTime time.Duration) raft.ServerID {
	var best, bestFast report
	for _, id := range votersOf(v.self.Members) {
		name := nodeOf(id)
		r := v.reports[name]
		if id == v.self.Voter || r == nil || r.Voter != id || !slices.Contains(r.Servers, name) || v.lag[name] > 0 {
			continue
		}
		if r.Applied > best.Applied {
			best = *r
		}
		if r.Applied > bestFast.Applied && r.SyncTime <= maxSyncTime {
			bestFast = *r
		}
	}
	return cmp.Or(bestFast.Voter, best.Voter)
}

// isReplaced reports whether the leader's voters are exactly the servers in this server's list.
func (v *view) isReplaced() bool {
	leader := v.leader()
	return leader != nil && leader.IsServing &&
		slices.Equal(nodesOf(leader.Members), v.self.Servers) && len(votersOf(leader.Members)) == len(v.self.Servers)
}

// submit proposes a change without waiting for its commit. Raft accepts one change at a time, and a change that is
// rejected or lost is derived again from a later view.
func (v *voter) submit(c *change) {
	const timeout = pollInterval / 4
	switch c.command {
	case raft.AddNonvoter:
		v.raft.AddNonvoter(c.id, raft.ServerAddress(c.id), 0, timeout)
	case raft.AddVoter:
		v.raft.AddVoter(c.id, raft.ServerAddress(c.id), 0, timeout)
	default:
		v.raft.RemoveServer(c.id, 0, timeout)
	}
}
