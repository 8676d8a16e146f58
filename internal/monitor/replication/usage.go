package replication

// Service is advertised by the host or the servers of a shared outbox, so that nodes without --outbox-at can tell that
// the cluster has one. Its endpoint is not used.
const Service = "parley-outbox"

// Usage describes how a node handles group jobs, so that "parley doctor" can find mistakes in its configuration.
type Usage struct {
	Groups    []string `json:"groups,omitempty"`     // groups that the node has joined
	JobGroups []string `json:"job_groups,omitempty"` // groups for which the node's shared outbox, if any, has ever had jobs
	Denials   []Denial `json:"denials,omitempty"`
}

// Denial is a right that a worker's policy grants to some outbox servers, but not to Server.
type Denial struct {
	Server string `json:"server"`
	Kinds  string `json:"kinds"`           // as in a policy rule
	Topic  string `json:"topic,omitempty"` // a pattern; empty if the requesting node may not use it
}
