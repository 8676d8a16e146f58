package doctor

import (
	"regexp"
	"slices"
	"strings"
)

// syncCharter brings the charter and its gossip key to all members.
const syncCharter = "parley ca sync"

// adviceForNewAddress is for members that the retries of their last known address cannot find.
const adviceForNewAddress = "If a node runs at a new address, connect to it with `parley join HOST:PORT`."

// adviceForGone explains how to remove failed nodes from the diagnosis. It returns the end of a Finding.Do and its command.
func (e *evidence) adviceForGone(nodes []string) (do, cmd string) {
	// Revoking a node of a pattern would bar the next machine that gets its host name.
	revocable := slices.DeleteFunc(slices.Clone(nodes), e.isOfPattern)
	switch {
	case !hasCharter(e), len(revocable) == 0:
		do = "If it is gone for good, run this on each node, since each has its own member list"
	case len(revocable) == len(nodes):
		do = "If it is gone for good, `parley ca revoke NAME` removes it from all member lists within a minute. To keep its identity valid, instead run this on each node"
	default:
		do = "If " + subject(revocable, "is", "are") + " gone for good, `parley ca revoke NAME` updates all member lists within a minute. " +
			"To remove nodes without revoking them, as those of a pattern invitation, run this on each node"
	}
	cmd = forgetCommand(nodes)
	if len(cmd) > maxForgetCommand {
		return do + ", with a PATTERN that matches their names, such as 'web-*':", "parley members --forget --status failed --name PATTERN"
	}
	return do + ":", cmd
}

// maxForgetCommand limits a command that lists names, so that it also fits into a sentence.
const maxForgetCommand = 300

// forgetCommand returns the command that forgets exactly these nodes. Other failed nodes have their own findings.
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

// usesInvitations is false for a charter that holds only a policy and revocations, as with an external PKI.
func (e *evidence) usesInvitations() bool {
	return len(e.latestCharter().Issuers) > 0 || slices.ContainsFunc(e.nodes, func(n *node) bool { return n.trust().Renews })
}

// newIdentity returns the command that gives a node an identity of this cluster.
func (e *evidence) newIdentity(node string) string {
	if e.usesInvitations() {
		return command("parley ca invite %s", node)
	}
	return command("parley ca issue %s", node)
}

// adviceForRejected returns the remedy for a node whose certificate is at fault.
func (e *evidence) adviceForRejected(owner string, d dispute) (do, cmd string) {
	switch {
	case d.isAboutCharter(), slices.ContainsFunc(d.by, e.hasLostCharter):
		return "The rejecting node may have an outdated charter, as after a restore. If the rejection continues after this command, " +
			name(owner) + " belongs to another cluster. Do not invite it again before you have run:", syncCharter
	case hasCharter(e) && d.isAboutTime():
		return "Check the clocks. An invited node renews itself while an issuer runs. To see why it does not, on its machine:", command("parley info --agent %s", owner)
	case hasCharter(e):
		return "Stop it if you can. If a machine of that name belongs here, restart it with a new identity:", e.newIdentity(owner)
	case d.isRevocation():
		return "Stop it if you can. For a new identity of that name, run this where the authority is, and follow what it says:", e.newIdentity(owner)
	}
	return "Check the clocks. If the node belongs here, issue a new certificate and copy it to its identity directory:", e.newIdentity(owner)
}

// adviceForForbidden says where a rule belongs that the policy of n lacks.
func adviceForForbidden(n *node, rule string) (do, cmd string) {
	do = "Stop the sender. Or, if it is meant to send this, add the line " + rule
	switch t := n.trust(); {
	case t.PublishedPolicy == "":
		return do + " to the file `policy` there, and check it:", "parley agent --check --identity DIRECTORY"
	case t.LocalPolicy != "":
		do += " to the file `policy` there and"
	}
	return do + " to the cluster's policy, and publish that:", "parley ca policy FILE"
}
