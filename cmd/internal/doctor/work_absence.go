package doctor

import (
	"strings"

	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/internal/text/display"
)

// lostNodes lists the nodes that the examining node considers failed. They may just be behind a partition.
type lostNodes struct {
	members []string            // excludes leaves, which are often away
	workers map[string][]string // by the groups that they were last known to be in
}

func findLostNodes(all []cluster.Member) lostNodes {
	lost := lostNodes{workers: make(map[string][]string)}
	for _, m := range all {
		if m.Status != cluster.Failed {
			continue
		}
		if !m.Leaf {
			lost.members = append(lost.members, m.Name)
		}
		for service := range m.Services {
			if group, ok := strings.CutPrefix(service, cluster.GroupService); ok {
				lost.workers["@"+group] = append(lost.workers["@"+group], m.Name)
			}
		}
		for key, value := range m.Tags {
			group := "@" + key + "=" + value
			lost.workers[group] = append(lost.workers[group], m.Name)
		}
	}
	return lost
}

// workerAbsence explains why the examining node knows no live worker of a group. The group may be empty, its workers
// may be down or behind a partition, or the examining node may be unable to look them up.
type workerAbsence struct {
	group         string
	examiner      string
	isCutOff      bool // the examining node is a leaf without a home
	failedWorkers []string
	failedMembers []string // may have entered the group behind a partition
}

func (e *evidence) absenceOf(group string) workerAbsence {
	return workerAbsence{
		group: group, examiner: e.self, isCutOff: e.selfIsCutOff,
		failedWorkers: e.failed.workers[group], failedMembers: e.failed.members,
	}
}

func (a workerAbsence) state() WorkState {
	switch {
	case a.isCutOff:
		return unknownState
	case len(a.failedWorkers) > 0:
		return unreachable
	}
	return noWorkers
}

// isCertain reports whether the group is known to be empty, because the examining node's view is complete.
func (a workerAbsence) isCertain() bool { return a.state() == noWorkers && len(a.failedMembers) == 0 }

func (a workerAbsence) title() string {
	if a.isCertain() {
		return name(a.group) + " has no workers"
	}
	return name(a.group) + " has no reachable workers"
}

func (a workerAbsence) cause() string {
	self := name(a.examiner)
	switch {
	case a.isCutOff:
		return self + " is a leaf without a home, so it cannot look up the group's workers."
	case len(a.failedWorkers) > 0:
		return "The group has no reachable worker: " + subject(a.failedWorkers, "is", "are") + " down or cut off from " + self + "."
	case len(a.failedMembers) > 0:
		return "No node that " + self + " can reach is in the group, but " + subject(a.failedMembers, "is", "are") +
			" down or cut off, and may have entered it."
	}
	return "No live node is in the group."
}

func (a workerAbsence) advice() (do, line string) {
	if a.isCutOff {
		do = "Restore its connection to the cluster, and the jobs go to any worker that exists. To see the last attempt at each seed:"
		return do, command("parley info --agent %s", a.examiner)
	}
	do = "The jobs resume automatically once the group has a worker."
	if len(a.failedWorkers) > 0 {
		do = "The jobs resume automatically when a worker returns or you start another."
	}
	reachable := "a node that " + name(a.examiner) + " can reach"
	group := strings.TrimPrefix(a.group, "@")
	if isTagGroup(group) {
		where := "a node that has a listener for the jobs' topics"
		if !a.isCertain() {
			where = reachable + " and that has a listener for the jobs' topics"
		}
		do += " A node is in this group if it has the tag. To set the tag, replacing its current value, run this on " + where + ":"
		return do, "parley tags set " + display.Argument(group, "KEY=VALUE")
	}
	where := "any node"
	if !a.isCertain() {
		where = reachable
	}
	do += " To start a worker, run this on " + where + ", with your job's program as COMMAND:"
	return do, command("parley listen --group %s --exec COMMAND", group)
}
