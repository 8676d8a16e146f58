package replica

import (
	"fmt"
	"slices"

	"github.com/hashicorp/raft"
)

// condition is the state of a node's agent.
type condition string

const (
	isHealthy  condition = "healthy"
	isDown     condition = "down"
	isBehind   condition = "lagging"
	hasNewDisk condition = "healthy with a new disk"
	disagrees  condition = "healthy with another list"
	isOutdated condition = "in an earlier generation"
)

// role is the part that a disk has in the Raft configuration.
type role string

const (
	noRole    role = "not a member"
	nonvoting role = "nonvoter"
	voting    role = "voter"
)

// modelNode has two disks. It runs with the second one if its condition is hasNewDisk, and otherwise with the first.
type modelNode struct {
	name      string
	condition condition
	roles     [2]role
}

func (n modelNode) id(disk int) raft.ServerID {
	return raft.ServerID(n.name + "/" + string(rune('0'+disk)))
}

func (n modelNode) runningDisk() int {
	if n.condition == hasNewDisk {
		return 1
	}
	return 0
}

func (n modelNode) canJoin() bool { return n.condition != isDown && n.condition != isOutdated }

func (n modelNode) isMember() bool { return n.roles != [2]role{noRole, noRole} }

// keepsUp reports whether a disk has the leader's recent entries. The leader sends entries only to members.
func (n modelNode) keepsUp(disk int) bool {
	return n.canJoin() && n.condition != isBehind && disk == n.runningDisk() && n.roles[disk] != noRole
}

// group is a model of the servers. The first node is the leader.
type group struct {
	list  []string
	nodes []modelNode
}

func (g group) String() string { return fmt.Sprintf("the list %v and the nodes %v", g.list, g.nodes) }

// count returns the number of disks with a role, and how many of them keep up.
func (g group) count(r role) (all, healthy int) {
	for _, n := range g.nodes {
		for disk := range n.roles {
			if n.roles[disk] == r {
				all++
				if n.keepsUp(disk) {
					healthy++
				}
			}
		}
	}
	return all, healthy
}

func (g group) hasHealthyMajority() bool {
	voters, healthy := g.count(voting)
	return 2*healthy > voters
}

func (g group) isUnanimous() bool {
	return !slices.ContainsFunc(g.nodes, func(n modelNode) bool {
		return slices.Contains(g.list, n.name) && (n.condition == isDown || n.condition == disagrees)
	})
}

// target returns the nodes that should vote: a list that is unanimous or makes a small group grow, or else the members.
func (g group) target() []string {
	var members []string
	for _, n := range g.nodes {
		if n.isMember() {
			members = append(members, n.name)
		}
	}
	if g.isUnanimous() || len(members) < 3 {
		return g.list
	}
	return members
}

// isObsolete reports whether a disk is not in the target, or has been replaced.
func (g group) isObsolete(n modelNode, disk int) bool {
	return !slices.Contains(g.target(), n.name) || n.canJoin() && disk != n.runningDisk()
}

func (g group) with(node, disk int, r role) group {
	g.nodes = slices.Clone(g.nodes)
	g.nodes[node].roles[disk] = r
	return g
}

func (g group) find(id raft.ServerID) (node, disk int) {
	return slices.IndexFunc(g.nodes, func(n modelNode) bool { return n.name == nodeOf(id) }), int(id[len(id)-1] - '0')
}

// view returns what the leader sees.
func (g group) view() *view {
	v := &view{reports: make(map[string]*report), lag: make(map[string]uint64)}
	var members []raft.Server
	for _, n := range g.nodes {
		for disk, r := range n.roles {
			if r == voting {
				members = append(members, raft.Server{ID: n.id(disk), Suffrage: raft.Voter})
			} else if r == nonvoting {
				members = append(members, raft.Server{ID: n.id(disk), Suffrage: raft.Nonvoter})
			}
		}
		if n.condition != isDown {
			v.reports[n.name] = g.reportOf(n)
		}
		if n.condition == isBehind {
			v.lag[n.name] = 1
		}
	}
	v.self = v.reports[g.nodes[0].name]
	v.self.Members = members
	return v
}

func (g group) reportOf(n modelNode) *report {
	r := &report{Servers: g.list, Voter: n.id(n.runningDisk()), Lineage: testLineage}
	if n.canJoin() && n.roles[n.runningDisk()] != noRole {
		r.Leader, r.Applied = g.nodes[0].id(0), 10
	}
	if n.condition == disagrees {
		r.Servers = []string{n.name, "y", "z"}
	}
	if n.condition == isOutdated {
		r.Lineage.Generation--
	}
	return r
}

// forEachGroup calls check for every combination of conditions and roles of the followers of the leader a.
func forEachGroup(list, followers []string, conditions []condition, check func(group)) {
	var extend func(nodes []modelNode)
	extend = func(nodes []modelNode) {
		if len(nodes) > len(followers) {
			check(group{list, nodes})
			return
		}
		for _, c := range conditions {
			secondRoles := []role{noRole}
			if c == hasNewDisk {
				secondRoles = []role{noRole, nonvoting, voting}
			}
			for _, first := range []role{noRole, nonvoting, voting} {
				for _, second := range secondRoles {
					extend(append(slices.Clip(nodes), modelNode{followers[len(nodes)-1], c, [2]role{first, second}}))
				}
			}
		}
	}
	extend([]modelNode{{"a", isHealthy, [2]role{voting, noRole}}})
}
