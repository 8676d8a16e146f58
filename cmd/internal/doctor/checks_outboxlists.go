package doctor

import (
	"fmt"
	"slices"
	"strings"

	"github.com/parley-mesh/parley/internal/monitor/replication"
)

func (e *evidence) outboxUsers() map[string][]string {
	users := make(map[string][]string)
	for n := range e.reporters {
		users[n.outboxAt()] = append(users[n.outboxAt()], n.Name)
	}
	return users
}

// serversWithout returns the servers in list, an --outbox-at value, that report a different --outbox-at or none.
func (e *evidence) serversWithout(list string) []string {
	return slices.DeleteFunc(replication.Servers(list), func(server string) bool {
		n := e.byName[server]
		return n == nil || n.Report == nil || n.outboxAt() == list
	})
}

// awaitsList reports whether n's --outbox-at cannot take effect until other servers are restarted with the same value.
func (e *evidence) awaitsList(n *node) bool { return len(e.serversWithout(n.outboxAt())) > 0 }

func (e *evidence) servingNodes() (serving []string) {
	var peers []string
	if best := e.bestServer(); best != nil && best.replication().Leader != "" {
		serving = append(serving, best.replication().Leader)
		peers = serverNames(best.replication().Servers)
	}
	for n := range e.reporters {
		// Skip a second leader of the same outbox, whose report probably predates a failover.
		if n.isSingleHost() || n.isLeader() && !slices.Contains(peers, n.Name) {
			serving = append(serving, n.Name)
		}
	}
	return distinct(serving)
}

func outboxListFaults(e *evidence) (found []Finding) {
	users := e.outboxUsers()
	unset := users[""]
	delete(users, "")
	var outdated []string
	for list := range users {
		outdated = append(outdated, e.serversWithout(list)...)
	}
	if serving := e.servingNodes(); len(serving) > 1 {
		f := separateOutboxes(serving)
		f.Do = "Choose one outbox, and let the jobs in the others finish. Then restart every agent with the same --outbox-at. To count the jobs:"
		f.Command = "parley groups"
		found = append(found, f)
	} else if len(users) > 1 || len(outdated) > 0 {
		found = append(found, e.differingLists(users, serving))
	}
	unset = slices.DeleteFunc(unset, func(n string) bool { return slices.Contains(outdated, n) })
	return append(found, e.bypassedOutbox(unset)...)
}

// differingLists returns the finding for nodes that disagree about --outbox-at. It explains how to switch to each
// value, because the reports do not show which one is intended.
func (e *evidence) differingLists(users map[string][]string, serving []string) Finding {
	const maxLists = 4
	f := Finding{Result: Warn, Title: "The nodes disagree about --outbox-at", Command: "parley doctor"}
	var uses, steps []string
	for list, nodes := range sorted(users) {
		if len(uses) == maxLists {
			break
		}
		uses = append(uses, subject(nodes, "uses", "use")+" "+name(list))
		restart := e.serversWithout(list)
		for other, nodes := range users {
			if other != list {
				restart = append(restart, nodes...)
			}
		}
		// A replicated outbox cannot return to a single host.
		if isList(list) || e.byName[list].isSingleHost() {
			steps = append(steps, fmt.Sprintf("If %s is the intended value, restart %s with it.", name(list), names(restart)))
			f.Nodes = append(f.Nodes, restart...)
		}
	}
	f.Why = strings.Join(uses, "; ") + ". A new list takes effect only when all of its servers and the current leader run with it."
	f.Do = strings.Join(steps, " ") + " Restart the current servers last, one at a time. Then check the result:"
	if len(serving) == 0 {
		if e.listsBlockOutbox() {
			f.Result, f.Why = Fail, f.Why+" Until then, no node can store or look up group jobs."
		}
	} else if rejecting := e.rejectingJobsOf(serving[0]); len(rejecting) > 0 {
		f.Result = Fail
		f.Why += fmt.Sprintf(" Secured workers accept jobs only from servers that they know, so the jobs from %s cannot run on %s.",
			name(serving[0]), names(rejecting))
	} else if hasCertificates(e) {
		f.Why += " Secured workers accept jobs only from servers that they know, so losing those that they list could stop their jobs."
	}
	return f
}

// listsBlockOutbox reports whether the outbox cannot start because no server is a voter yet and some servers lack the
// right --outbox-at.
func (e *evidence) listsBlockOutbox() bool {
	if best := e.bestServer(); best != nil {
		return len(voters(best.replication())) == 0 && e.awaitsList(best)
	}
	return slices.ContainsFunc(slices.Collect(e.reporters), e.awaitsList)
}

// rejectingJobsOf returns the secured nodes that reject jobs from server. Their --outbox-at omits it, and no server
// that they do list can confirm it.
func (e *evidence) rejectingJobsOf(server string) (nodes []string) {
	confirms := func(listed string) bool {
		n := e.byName[listed]
		return n != nil && n.Report != nil && n.replication() != nil && n.replication().Server(server).Name == server
	}
	for n := range e.reporters {
		list := replication.Servers(n.outboxAt())
		isKnown := slices.Contains(list, server) || slices.ContainsFunc(list, confirms)
		if len(list) > 0 && !n.Expires.IsZero() && !isKnown {
			nodes = append(nodes, n.Name)
		}
	}
	return nodes
}
