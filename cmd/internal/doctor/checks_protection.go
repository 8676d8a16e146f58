package doctor

import (
	"github.com/parley-mesh/parley/internal/auth/pki"
	"github.com/parley-mesh/parley/internal/auth/rekey"
	"github.com/parley-mesh/parley/internal/text/display"
)

// Nodes often share a policy, so equal warnings become one finding.
func ineffectiveProtections(e *evidence) (found []Finding) {
	nodes := make(map[string][]string)
	for n := range e.reporters {
		if e.explained[n.Name] && !n.hasValidDates() {
			continue // the warning is a symptom of the expired certificate or wrong clock
		}
		for _, w := range n.Warnings {
			isSymptom := isAboutCharterFile(w) && e.hasLostCharter(n.Name) // charterFaults reports the loss
			if !isExcess(w) && !isSymptom {
				nodes[w] = append(nodes[w], n.Name)
			}
		}
	}
	for warning, at := range sorted(nodes) {
		f := Finding{
			Result: Warn, Nodes: at, Title: "A security setting of " + names(at) + " does not work as written",
			Why: "The cause: " + text(warning) + ".",
			Do:  "Correct the file, and the node reloads it within ten seconds. For details, see the node's log, or run this on its machine:", Command: "parley agent --check --identity DIRECTORY",
		}
		if hasCharter(e) {
			f.Do = "See the node's log for the fix. To correct a published policy, use " + name("parley ca policy FILE") + ". To check the node's local files, run this on its machine:"
		}
		if isAboutCharterFile(warning) {
			f.Title = subject(at, "has", "have") + " a damaged copy of the charter"
			f.Do, f.Command = "Find the file in the node's log, delete it, and publish the charter again:", syncCharter
		}
		if e.byName[at[0]].Expires.IsZero() {
			f.Title = subject(at, "accepts", "accept") + " messages from hosts without the gossip key"
			f.Do, f.Command = "Give every node an identity:", command("parley ca issue --init %s", at[0])
		}
		found = append(found, f)
	}
	return found
}

func differingRevocations(e *evidence) (found []Finding) {
	lists := make(map[string]rekey.RevocationList)
	for _, n := range e.nodes {
		switch {
		case n.Report != nil:
			lists[n.Name] = rekey.RevocationList(n.Revoked)
		case n.version() == unknownVersion:
			lists[n.Name] = rekey.RevocationList{}
		}
	}
	c := rekey.CompareRevocations(lists)
	longest := subject(c.Longest, "has ", "have ") + display.Count(c.Entries, "revocation")
	if len(c.Differing) > 0 {
		found = append(found, Finding{
			Result: Fail, Nodes: c.Differing, Peers: c.Longest,
			Title: subject(c.Differing, "has", "have") + " a different revocation list than " + names(c.Longest),
			Why:   longest + ". A node that is missing an entry still serves the revoked node, and gives it new gossip keys.",
			Do: "Copy the CA's file " + name(pki.FileRevoked) + " to each identity directory, or publish it from a machine that has the CA and an agent. " +
				"When the lists agree, rotate the gossip key:",
			Command: "parley ca revoke --agent NODE && parley keys rotate --agent NODE",
		})
	}
	if len(c.Unreported) > 0 && c.Entries > 0 {
		found = append(found, Finding{
			Result: Warn, Nodes: c.Unreported, Peers: c.Longest,
			Title: "The revocation list of " + names(c.Unreported) + " is unknown",
			Why:   longest + ". A Go program that does not use package `parley` does not report its list, so it may still serve a revoked node.",
			Do:    "Compare the files on the machines:", Command: "sha256sum DIRECTORY/revoked",
		})
	}
	return found
}
