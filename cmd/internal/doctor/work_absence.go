package doctor

import (
	"strings"

	"github.com/parley-mesh/parley/cluster"
)

// workerAbsence explains why the examining node knows no live worker of a group. The group may be empty, its workers
// may be down or behind a partition, or the examining node may be unable to look them up.
type workerAbsence struct {
	group    string
	examiner string
	isCutOff bool     // the examining node is a leaf without a home
	failed   []string // the workers that the examining node lists as failed
}

// absenceOf takes the result of failedWorkers.
func (e *evidence) absenceOf(group string, failed map[string][]string) workerAbsence {
	return workerAbsence{group: group, examiner: e.self, isCutOff: e.selfIsCutOff, failed: failed[group]}
}

// failedWorkers returns, for each group, the nodes that were in it when they failed.
func (e *evidence) failedWorkers() map[string][]string {
	workers := make(map[string][]string)
	for _, n := range e.nodes {
		if n.Status != cluster.Failed {
			continue
		}
		for service := range n.Services {
			if group, ok := strings.CutPrefix(service, cluster.GroupService); ok {
				workers["@"+group] = append(workers["@"+group], n.Name)
			}
		}
		for key, value := range n.Tags {
			group := "@" + key + "=" + value
			workers[group] = append(workers[group], n.Name)
		}
	}
	return workers
}

func (a workerAbsence) state() WorkState {
	switch {
	case a.isCutOff:
		return unknownState
	case len(a.failed) > 0:
		return unreachable
	}
	return noWorkers
}

func (a workerAbsence) title() string {
	if a.state() == noWorkers {
		return name(a.group) + " has no workers"
	}
	return name(a.group) + " has no reachable workers"
}

func (a workerAbsence) cause() string {
	switch a.state() {
	case unknownState:
		return name(a.examiner) + " is a leaf without a home, so it cannot look up the group's workers."
	case unreachable:
		return "The group has no live worker: " + subject(a.failed, "is", "are") + " down or cut off from " + name(a.examiner) + "."
	}
	return "No live node is in the group."
}

func (a workerAbsence) advice() (do, line string) {
	if a.isCutOff {
		do = "Restore its connection to the cluster, and the jobs go to any worker that exists. To see the last attempt at each seed:"
		return do, command("parley info --agent %s", a.examiner)
	}
	do = "Start a worker, and the jobs resume automatically."
	if len(a.failed) > 0 {
		do = "Restart or reconnect " + names(a.failed) + ", or start another worker. The jobs then resume automatically."
	}
	group := strings.TrimPrefix(a.group, "@")
	if isTagGroup(group) {
		return do + " To set the tag on a running agent, which replaces any other value of the tag:", command("parley tags set %s", group)
	}
	return do + " For example, on any node, with your job's program as COMMAND:", command("parley listen --group %s --exec COMMAND", group)
}
