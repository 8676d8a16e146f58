package doctor

import (
	"fmt"
	"slices"

	"github.com/parley-mesh/parley/internal/monitor/replication"
)

// outboxAt returns n's normalized --outbox-at, or "". n must have a report.
func (n *node) outboxAt() string {
	return replication.Normalize(n.Report.Backlog.OutboxAt)
}

func hasSharedOutbox(e *evidence) bool {
	for n := range e.reporters {
		if n.outboxAt() != "" {
			return true
		}
	}
	return false
}

func sharedOutboxFaults(e *evidence) (found []Finding) {
	if hasReplication(e) {
		return outboxListFaults(e)
	}
	users := e.outboxUsers()
	var serving []string
	for hostName, nodes := range sorted(users) {
		f := Finding{
			Result: Fail, Nodes: nodes, Peers: []string{hostName},
			Title:   fmt.Sprintf("The shared outbox at %s is unavailable", name(hostName)),
			Command: "parley members",
		}
		impact := fmt.Sprintf(", so %s cannot store or look up group jobs.", names(nodes))
		switch host := e.byName[hostName]; {
		case hostName == "":
			continue
		case host == nil:
			f.Why, f.Do = "No node has that name"+impact, "Start that node, or correct --outbox-at. To list the nodes:"
		case !host.alive():
			f.Why, f.Do = "That node is not running or is unreachable"+impact, "Start it with its data directory. To see its status:"
		case host.Report != nil && host.outboxAt() != hostName:
			f.Why, f.Do = "That node does not host one"+impact, "Restart it with this flag, in addition to its others:"
			f.Command = command("parley agent --outbox-at %s", hostName)
		default:
			serving = append(serving, hostName)
			continue
		}
		found = append(found, f)
	}
	if len(serving) > 1 {
		found = append(found, separateOutboxes(serving))
	}
	unset := slices.DeleteFunc(users[""], func(n string) bool { return users[n] != nil }) // a misconfigured host was reported above
	return append(found, e.bypassedOutbox(unset)...)
}

func separateOutboxes(serving []string) Finding {
	return Finding{
		Result: Fail, Nodes: serving,
		Title:   "There are separate shared outboxes at " + names(serving),
		Why:     "Job IDs and idempotency keys work only within one outbox, so a job may not be found or may run twice.",
		Do:      "Choose one host, and restart every agent with that --outbox-at. Before that, run this on the other hosts:",
		Command: "parley leave --drain",
	}
}
