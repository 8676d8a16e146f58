package replication

// Service is advertised by the host or the servers of a shared outbox, so that nodes without --outbox-at can tell that
// the cluster has one. Its endpoint is not used.
const Service = "parley-outbox"

// Usage describes how a node deals with group jobs, so that the doctor can find mistakes in its configuration.
type Usage struct {
	StoresLocally bool     `json:"stores_locally,omitempty"` // it has stored a group job in its local outbox within a day
	Groups        []string `json:"groups,omitempty"`         // that it has entered
	JobGroups     []string `json:"job_groups,omitempty"`     // that the shared outbox, if it serves one, has ever had jobs for
	Denials       []Denial `json:"denials,omitempty"`
}

// Denial is a right that a worker's policy withholds from one server, although another server has it.
type Denial struct {
	Server string `json:"server"`
	Kinds  string `json:"kinds"`           // as in a policy rule
	Topic  string `json:"topic,omitempty"` // a pattern; empty if the requesting node may not use it
}
