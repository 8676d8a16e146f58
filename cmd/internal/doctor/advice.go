package doctor

// newIdentity returns the command that gives a node an identity of this cluster.
func (e *evidence) newIdentity(node string) string {
	return command("parley ca issue %s", node)
}

// adviceForRejected returns the remedy for a node whose certificate is at fault.
func (e *evidence) adviceForRejected(owner string, d dispute) (do, cmd string) {
	if d.isRevocation() {
		return "Stop it if you can. For a new identity of that name, run this where the authority is, and follow what it says:", e.newIdentity(owner)
	}
	return "Check the clocks. If the node belongs here, issue a new certificate and copy it to its identity directory:", e.newIdentity(owner)
}
