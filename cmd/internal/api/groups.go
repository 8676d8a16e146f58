package api

import (
	"time"
)

// Handler is the state of one [[handler]] of the agent's configuration.
type Handler struct {
	Command    string    `json:"command"`
	Worker     bool      `json:"worker,omitempty"`     // the command is long-lived and speaks JSON lines
	Subscribes bool      `json:"subscribes,omitempty"` // Topics are subscriptions
	Topics     []string  `json:"topics"`
	Groups     []string  `json:"groups,omitempty"`
	Parallel   int       `json:"parallel"`        // configured slots
	Ready      int       `json:"ready"`           // slots that are in service
	Failures   int       `json:"failures"`        // how often the command could not run, or a worker ended
	Error      string    `json:"error,omitempty"` // the latest of these
	Retry      time.Time `json:"retry,omitzero"`  // when the attempt after it is due
}

// GroupMember is one live member of one group.
type GroupMember struct {
	Group string `json:"group"`
	Node  string `json:"node"`
	GroupLoad
	Error string `json:"error,omitempty"` // why the figures are missing
}

// GroupLoad has the fields of unicast.GroupStats.
type GroupLoad struct {
	Slots    int    `json:"slots"` // 0: no limit
	Running  int    `json:"running"`
	Waiting  int    `json:"waiting"` // senders
	Handled  uint64 `json:"handled"`
	Failed   uint64 `json:"failed"`
	Rejected uint64 `json:"rejected"`
}
