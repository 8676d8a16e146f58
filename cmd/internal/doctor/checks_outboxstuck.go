package doctor

import (
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/parley-mesh/parley/internal/monitor/status"
	"github.com/parley-mesh/parley/internal/text/display"
	"github.com/parley-mesh/parley/internal/text/suggest"
)

// stuckTime is how long undeliverable messages may wait before they cause a finding.
const stuckTime = time.Minute

// stuckOutboxes finds stored messages that cannot be delivered. A group without workers gets a single finding,
// however many nodes store jobs for it.
func stuckOutboxes(e *evidence) (found []Finding) {
	emptyGroups, jobs := make(map[string]Finding), make(map[string]uint64)
	for n := range e.reporters {
		for _, w := range n.Waiting {
			if !w.Stuck || n.Finished.Sub(w.Oldest) <= stuckTime {
				continue
			}
			why := text(w.Why)
			if hasNoWorkers(w.Why) && len(e.groups[w.Node]) > 0 {
				why = "that node does not list " + names(e.groups[w.Node]) + " as a live worker"
			} else if hasNoWorkers(w.Why) {
				f := emptyGroups[w.Node]
				f.Nodes, f.Since = append(f.Nodes, n.Name), earlier(f.Since, e.local(n, w.Oldest))
				emptyGroups[w.Node] = f
				jobs[w.Node] += w.Messages
				continue
			}
			found = append(found, Finding{
				Result: Warn, Nodes: []string{n.Name}, Peers: []string{w.Node}, Since: e.local(n, w.Oldest),
				Title:   "The outbox of " + name(n.Name) + " cannot deliver to " + name(w.Node),
				Why:     fmt.Sprintf("The reason: %s. Messages kept on disk: %d.", why, w.Messages),
				Do:      "To list them with their errors, run this on " + name(n.Name) + ":",
				Command: command("parley outbox ls --agent %s --node %s", n.Name, w.Node),
			})
		}
	}
	for group, f := range sorted(emptyGroups) {
		found = append(found, e.describeEmptyGroup(f, group, jobs[group]))
	}
	return found
}

func (e *evidence) describeEmptyGroup(f Finding, group string, jobs uint64) Finding {
	absence := e.absenceOf(group)
	f.Result, f.Peers, f.Title = Warn, []string{group}, absence.title()
	f.Why = absence.cause() + " " + subject(f.Nodes, "keeps", "keep") + " " + display.Count(clampInt(jobs), "job") + " for it on disk."
	for n := range e.reporters {
		if status.Trouble(n.activity().Loads[group].Trouble) == status.Crashing {
			f.Why += " Its handler on " + name(n.Name) + " cannot run."
			f.Do, f.Command = "Fix that handler, and the jobs resume automatically. To see its last error:", command("parley info %s", n.Name)
			return f
		}
	}
	if near := suggest.Words(group, slices.Sorted(maps.Keys(e.groups))); len(near) > 0 && len(absence.failedWorkers) == 0 {
		f.Why += " A group with a similar name is " + name(near[0]) + "."
	}
	f.Do, f.Command = absence.advice()
	return f
}
