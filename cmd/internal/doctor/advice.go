package doctor

// publishAnew brings the charter and its gossip key to all members.
const publishAnew = "parley ca sync"

// adviceForNewAddress is for members that the retries of their last known address cannot find.
const adviceForNewAddress = "If a node runs at a new address, connect to it with `parley join HOST:PORT`."

// newIdentity returns the command that gives a node an identity of this cluster.
func (e *evidence) newIdentity(node string) string {
	if hasCharter(e) {
		return command("parley ca invite %s", node)
	}
	return command("parley ca issue %s", node)
}

// adviceForRejected returns the remedy for a node whose certificate is at fault.
func (e *evidence) adviceForRejected(owner string, d dispute) (do, cmd string) {
	switch {
	case hasCharter(e) && d.isAboutTime():
		return "Check the clocks. An invited node renews itself while an issuer runs. To see why it does not, on its machine:", command("parley info --agent %s", owner)
	case hasCharter(e):
		return "Stop it if you can. If a machine of that name belongs here, give it a new identity:", e.newIdentity(owner)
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
