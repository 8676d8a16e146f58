package replica

import (
	"cmp"
	"slices"
	"time"

	"github.com/hashicorp/raft"
)

const minServers = 3

type change struct {
	command raft.ConfigurationChangeCommand
	id      raft.ServerID
}

// wantedNames returns the nodes that should vote. It adopts this server's list only once all listed servers agree on
// it, so that leaders with different lists do not undo each other's work. A new or recovered outbox adopts the list
// immediately.
func (v *view) wantedNames() []string {
	current := nodesOf(v.self.Members)
	if v.isUnanimous() || len(current) < minServers {
		return v.self.Servers
	}
	return current
}

// nextChange returns the leader's next membership change, or nil.
//
// A new server catches up as a nonvoter, and is then promoted. The voter that it replaces is removed afterwards. A dead
// voter is removed first instead, so that the promotion does not raise the quorum. No voter is removed unless the
// remaining ones have a healthy majority.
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
		case isObsolete && m.ID != v.self.Voter: // a leader hands over before it is removed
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

// mayServe reports whether the leader has enough voters to accept jobs. It needs two, so that no job is acknowledged on
// a single disk. A new or recovered outbox also waits briefly until all running servers vote, so that it tolerates a
// failure from the start.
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

// isReplaced reports whether the leader's voters match this server's --outbox-at, so that an unlisted server can
// retire.
func (v *view) isReplaced() bool {
	leader := v.leader()
	return leader != nil && leader.IsServing &&
		slices.Equal(nodesOf(leader.Members), v.self.Servers) && len(votersOf(leader.Members)) == len(v.self.Servers)
}

// submit proposes a change without waiting for its commit. If Raft rejects or loses the change, nextChange returns it
// again.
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
