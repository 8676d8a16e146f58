package doctor

import (
	"regexp"
	"slices"
	"strings"
)

const syncCharter = "parley ca sync"

// adviceForNewAddress is for members that may no longer be at their last known address.
const adviceForNewAddress = "If a node runs at a new address, connect to it with `parley join HOST:PORT`."

// adviceForGone explains how to remove permanently failed nodes from the member lists. Callers append do to Finding.Do,
// and use cmd as Finding.Command.
func (e *evidence) adviceForGone(nodes []string) (do, cmd string) {
	// Revoking a node that joined with a pattern invitation would also reject the next machine with that host name.
	revocable := slices.DeleteFunc(slices.Clone(nodes), e.isOfPattern)
	switch {
	case !hasCharter(e), len(revocable) == 0:
		do = "If it is permanently gone, run this on each node, because each has its own member list"
	case len(revocable) == len(nodes):
		do = "If it is permanently gone, `parley ca revoke NAME` removes it from all member lists within a minute. To keep its identity valid, run this on each node instead"
	default:
		do = "If " + subject(revocable, "is", "are") + " permanently gone, `parley ca revoke NAME` updates all member lists within a minute. " +
			"To remove nodes without revoking them, such as those of a pattern invitation, run this on each node"
	}
	cmd = forgetCommand(nodes)
	if len(cmd) > maxForgetCommand {
		return do + ", with a PATTERN that matches their names, such as 'web-*':", "parley members --forget --status failed --name PATTERN"
	}
	return do + ":", cmd
}

// maxForgetCommand limits a command that lists names, so that it also fits into a sentence.
const maxForgetCommand = 300

// forgetCommand returns the command that forgets these nodes, and no other failed ones.
func forgetCommand(nodes []string) string {
	if len(nodes) == 1 {
		return command("parley members --forget --name %s", nodes[0])
	}
	var alternatives []string
	for _, node := range nodes {
		alternatives = append(alternatives, regexp.QuoteMeta(command("%s", node)))
	}
	return "parley members --forget --name '/^(" + strings.Join(alternatives, "|") + ")$/'"
}

// usesInvitations reports whether nodes join by invitation. It is false for a charter that holds only a policy and
// revocations, as with an external PKI.
func (e *evidence) usesInvitations() bool {
	return len(e.latestCharter().Issuers) > 0 || slices.ContainsFunc(e.nodes, func(n *node) bool { return n.trust().Renews })
}

func (e *evidence) newIdentity(node string) string {
	if e.usesInvitations() {
		return command("parley ca invite %s", node)
	}
	return command("parley ca issue %s", node)
}

func (e *evidence) adviceForRejected(owner string, d dispute) (do, cmd string) {
	switch {
	case d.isAboutCharter(), slices.ContainsFunc(d.by, e.hasLostCharter):
		return "The rejecting node may have an outdated charter, for example after a restore. If the rejection continues after this command, " +
			name(owner) + " belongs to another cluster. Before you invite it again, run:", syncCharter
	case hasCharter(e) && d.isAboutTime():
		return "Check the clocks. An invited node renews its certificate automatically while an issuer is running. To see why it has not, run this on its machine:", command("parley info --agent %s", owner)
	case hasCharter(e):
		return "Stop the node if you can. If a machine with that name belongs to this cluster, restart it with a new identity:", e.newIdentity(owner)
	case d.isRevocation():
		return "Stop the node if you can. To create a new identity with that name, run this on the machine that has the CA, and follow its instructions:", e.newIdentity(owner)
	}
	return "Check the clocks. If the node belongs to this cluster, issue a new certificate and copy it to its identity directory:", e.newIdentity(owner)
}

func adviceForForbidden(n *node, rule string) (do, cmd string) {
	return adviceForRule(n, "Stop the sender. Or, if these messages are intended, add the line "+rule)
}

func adviceForRule(n *node, add string) (do, cmd string) {
	do = add
	switch t := n.trust(); {
	case t.PublishedPolicy == "":
		return do + " to the `policy` file there, and validate it:", "parley agent --check --identity DIRECTORY"
	case t.LocalPolicy != "":
		do += " to the `policy` file there and"
	}
	return do + " to the cluster's policy, and publish it:", "parley ca policy FILE"
}
