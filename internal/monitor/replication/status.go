package replication

import "time"

// Status is one server's view of a replicated outbox.
type Status struct {
	// Leader is the server that is serving the outbox. It is empty during a failover, and without a majority.
	Leader string `json:"leader,omitempty"`

	// Term is Raft's election term, which grows with every change of leader.
	Term uint64 `json:"term"`

	// FailureTolerance is the number of further servers that can fail without stopping the outbox.
	FailureTolerance int `json:"failure_tolerance"`

	// Servers lists the servers in --outbox-at and any others that still vote, including this one, sorted by name.
	Servers []Server `json:"servers"`

	// The sizes of this server's files.
	LogBytes      int64 `json:"log_bytes"`
	SnapshotBytes int64 `json:"snapshot_bytes"`
}

type Server struct {
	Name  string `json:"name"`
	State State  `json:"state"`

	// Lag is the number of log entries that were committed over a second ago, and that the server has not applied.
	Lag uint64 `json:"lag"`

	// SyncTime is the recent average duration of a sync of the server's log. It is 0 if the server does not report one.
	SyncTime time.Duration `json:"sync_ns,omitempty"`

	// Problem describes a condition that needs an operator, and Remedy is what to do. Both are lowercase clauses
	// without a final period. Problem is always set for a Stopped server, and may be set in any other state.
	Problem string `json:"problem,omitempty"`
	Remedy  string `json:"remedy,omitempty"`
}

type State string

// The states of a server. Only Current counts toward Status.FailureTolerance.
const (
	Current State = "current" // it votes, and has the leader's recent entries if there is a leader
	Lagging State = "lagging" // it votes, but is behind the leader or has no contact with it
	Joining State = "joining" // it has no vote yet, because it is new or has lost its files
	Stopped State = "stopped" // its agent is running, but it cannot use its files
	Missing State = "missing" // its agent does not respond, or does not run as a server
)
