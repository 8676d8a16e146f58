package doctor

import (
	"fmt"
	"slices"
	"strings"

	"github.com/parley-mesh/parley/internal/monitor/replication"
)

func (n *node) outboxUsage() replication.Usage { return n.Report.OutboxUsage }

func (n *node) worksFor(groups []string) bool {
	entered := n.outboxUsage().Groups
	return len(groups) == 0 && len(entered) > 0 || slices.ContainsFunc(groups, func(group string) bool {
		key, value, isTag := strings.Cut(strings.TrimPrefix(group, "@"), "=")
		tag, hasTag := n.Tags[key]
		return isTag && hasTag && tag == value || slices.Contains(entered, group)
	})
}

// bypassedOutbox finds the workers that reject the jobs of the shared outbox. unset lists the nodes without --outbox-at.
func (e *evidence) bypassedOutbox(unset []string) []Finding {
	var jobGroups []string
	list := ""
	for n := range e.reporters {
		jobGroups = append(jobGroups, n.outboxUsage().JobGroups...)
		if list == "" || n.isLeader() || n.isSingleHost() {
			list = n.outboxAt()
		}
	}
	workers := slices.DeleteFunc(slices.Clone(unset), func(node string) bool { return !e.byName[node].worksFor(jobGroups) })
	if len(workers) == 0 || !hasCertificates(e) {
		return nil
	}
	return []Finding{{
		Result: Warn, Nodes: workers, Command: command("parley agent --outbox-at %s", list),
		Title: subject(workers, "is a worker", "are workers") + " without --outbox-at",
		Why:   "A secured worker without the flag rejects all jobs from the shared outbox, which then wait for another worker.",
		Do:    "If the worker is a Go program, set `InboxConfig.OutboxAt`. If it is an agent, restart it with this flag added:",
	}}
}

// deniedServers reports the servers whose jobs a worker's policy would reject if that server became the leader.
func deniedServers(e *evidence) (found []Finding) {
	workers := make(map[string][]string) // by server
	rules := make(map[string][]string)
	for n := range e.reporters {
		for _, d := range n.outboxUsage().Denials {
			kinds := "outbox"
			if d.Kinds != kinds {
				kinds = "outbox,request"
			}
			topic := "TOPIC"
			// Wildcards are safe to suggest here, because the pattern comes from the worker's own policy or handler.
			if policyWord(strings.ReplaceAll(d.Topic, "*", "x"), "") != "" {
				topic = d.Topic
			}
			workers[d.Server] = append(workers[d.Server], n.Name)
			rules[d.Server] = append(rules[d.Server], fmt.Sprintf("node:%s %s %s", policyWord(d.Server, "NAME"), kinds, topic))
		}
	}
	for server, nodes := range sorted(workers) {
		f := Finding{
			Result: Warn, Nodes: nodes, Peers: []string{server},
			Title: "The policy of " + names(nodes) + " denies jobs from the outbox server " + name(server),
			Why:   "Another server may deliver these jobs. While " + name(server) + " is the leader, they wait instead of running there.",
		}
		f.Do, f.Command = adviceForRule(e.byName[nodes[0]], "Add "+names(rules[server]))
		found = append(found, f)
	}
	return found
}
