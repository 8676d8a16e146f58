package doctor

import (
	"fmt"
	"slices"

	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/internal/auth/pki"
)

func gossipKeyMismatches(e *evidence) (found []Finding) {
	do, compare := "If it belongs to this cluster, give it the same --key-file as the other nodes and restart it. To compare the files, run this on each machine:", "sha256sum KEY-FILE"
	if hasCertificates(e) {
		do, compare = "If it belongs to this cluster, copy the file "+name(pki.FileGossipKeys)+" from another node's identity directory, and restart it. This shows the keys of each node:", "parley keys list"
	}
	if hasCharter(e) {
		do, compare = "Nodes fetch the key automatically. If the problem persists, publish the charter again:", syncCharter
	}
	disputes := e.disputes(cluster.CauseOtherKey)
	for peer, d := range sorted(disputes) {
		if hasCertificates(e) && (e.byName[peer] == nil || e.explained[peer]) {
			// The key is not the cause. A peer with a valid certificate fetches the key, and any other peer is rejected
			// anyway.
			continue
		}
		// Both sides reject each other's key, so blame the side that more nodes reject.
		if !slices.ContainsFunc(d.by, func(n string) bool { return len(distinct(disputes[n].by)) <= len(distinct(d.by)) }) {
			continue
		}
		e.explain(peer)
		found = append(found, Finding{
			Result: Fail, Nodes: []string{peer}, Peers: d.by, Since: d.since, Do: do, Command: compare,
			Title: e.describe(peer) + " has a different gossip key", Why: names(d.by) + " cannot decrypt its gossip.",
		})
	}
	for peer, d := range sorted(e.disputes(cluster.CauseNoKey)) {
		if proxyProtocol.isIn(d.reason) {
			continue
		}
		e.explain(peer)
		found = append(found, Finding{
			Result: Warn, Nodes: []string{peer}, Peers: d.by, Since: d.since,
			Do: "If it belongs to this cluster, start it with the cluster's key, or with an --identity if the other nodes have one:", Command: "parley agent --key-file KEY-FILE",
			Title: e.describe(peer) + " has no gossip key", Why: names(d.by) + " rejected unencrypted traffic from it. A port scanner looks the same.",
		})
	}
	return append(found, e.rejectingSeeds(cluster.CauseOtherKey, "have different gossip keys", do, compare)...)
}

// rejectingSeeds finds the nodes whose seeds reject them for cause. A node that cannot join has no other evidence than
// those errors.
func (e *evidence) rejectingSeeds(cause cluster.RejectionCause, problem, do, cmd string) (found []Finding) {
	for n := range e.reporters {
		for _, s := range n.Seeds {
			switch {
			case s.Cause != cause, e.explained[n.Name], e.explainedAt(s.Addr):
			case slices.ContainsFunc(e.byAddr[s.Addr], func(m *node) bool { return m.Addr == s.Addr && e.areConnected(n, m) }): // the error is outdated
			case isRevokedSeed(s.Error):
				found = append(found, e.revokedSeed(n, s.Addr))
			default:
				e.explain(n.Name)
				found = append(found, Finding{
					Result: Fail, Nodes: []string{n.Name}, Do: do, Command: cmd,
					Title: name(n.Name) + " and its seed " + name(s.Addr) + " " + problem, Why: "The last attempt: " + text(s.Error) + ".",
				})
			}
		}
	}
	return found
}

func (e *evidence) explainedAt(addr string) bool {
	return len(e.byAddr[addr]) == 1 && e.explained[e.byAddr[addr][0].Name]
}

func duplicateNames(e *evidence) (found []Finding) {
	for n := range e.reporters {
		c := n.Conflict
		if c.Addr == "" {
			continue
		}
		f := Finding{
			Result: Fail, Nodes: []string{n.Name}, Since: e.local(n, c.Time),
			Title: "Two nodes ran under the name " + name(n.Name),
			Why:   fmt.Sprintf("The node at %s kept the name, and the one at %s stopped.", name(n.Addr), name(c.Addr)),
			Do:    "Restart one of them with a different name:", Command: "parley agent --name NEW-NAME",
		}
		switch pattern := e.patternOf(n.Name); {
		case pattern != "":
			f.Why += " Both were admitted by the invitation for " + name(pattern) + ": two machines have the same host name, or a disk was cloned."
			f.Do = "On the newer machine, stop the agent and delete its identity and data directory. Restart the other if it has stopped. " +
				"Then join the newer machine again with that invitation, in a file, and an unused name that matches the pattern (for the service, add sudo and --setup):"
			f.Command = "parley agent --name NEW-NAME --join file:PATH"
		case !n.Expires.IsZero():
			f.Why += " Both have a certificate for the name, which happens when a disk is cloned or an identity is copied. The node that stopped may be the original."
			f.Do = "On the copy, stop the agent and delete its identity and data directory. Restart the original if it has stopped. " +
				"If the copy is not yours, revoke " + name(n.Name) + " instead. To give the copy its own identity:"
			f.Command = e.newIdentity("NEW-NAME")
		}
		found = append(found, f)
	}
	return found
}
