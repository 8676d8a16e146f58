package wiring

// LocalJobError reports that a node refused to store a group job in its local outbox, because the job may belong in a
// shared one.
type LocalJobError struct {
	Node    string
	Servers string // one or more servers of the shared outbox; empty if Node has never reached its cluster
}

// Reason describes the refusal without a remedy.
func (e *LocalJobError) Reason() string {
	if e.Servers == "" {
		return e.Node + " has not reached its cluster yet, so it cannot tell whether group jobs belong in a shared outbox"
	}
	return "the cluster has a shared outbox at " + e.Servers + ", but " + e.Node + " would store the job only on its own disk"
}

func (e *LocalJobError) Error() string {
	remedy := "store it through an agent, with package client"
	if e.Servers == "" {
		remedy = "try again once the node has joined"
	}
	return e.Reason() + "; " + remedy + `, or add ":local" to Config.Inbox.OutboxAt to store group jobs on this node`
}
