package backlog

// Activity is the part of a node's status report that shows whether each group is making progress.
type Activity struct {
	// Loads has an entry for each group that the node is a worker of. It is keyed by the group's name.
	Loads map[string]Load `json:"loads,omitempty"`

	// History has the recent numbers of waiting jobs in the node's outboxes, oldest first, at intervals of status.Step.
	// It is keyed by the group's name, and omits the groups that had no waiting jobs.
	History map[string][]uint64 `json:"history,omitempty"`
}

// Load describes one node's work for a group.
type Load struct {
	Slots     int  `json:"slots,omitempty"`     // the concurrency limit, which other groups may share
	Unlimited bool `json:"unlimited,omitempty"` // the node is a Go program whose handler has no limit
	Busy      int  `json:"busy,omitempty"`      // slots in use, also by other groups
	Running   int  `json:"running,omitempty"`   // messages of this group that are being handled
	Free      int  `json:"free,omitempty"`      // slots that could start a job now
	Senders   int  `json:"senders,omitempty"`   // senders that are waiting for a slot

	Handled uint64  `json:"handled,omitempty"`
	Failed  uint64  `json:"failed,omitempty"`
	Rate    float64 `json:"rate,omitempty"` // messages handled per second, over about a minute

	// QuietSeconds is how long the node has been running messages of the group without finishing one.
	QuietSeconds float64 `json:"quiet_seconds,omitempty"`

	// Trouble is the most severe status.Trouble among the handlers that serve the group.
	Trouble string `json:"trouble,omitempty"`
}

// AddHistory returns the sum of two histories that end at the same time. It may modify sum.
func AddHistory(sum, other []uint64) []uint64 {
	if missing := len(other) - len(sum); missing > 0 {
		sum = append(make([]uint64, missing, len(other)), sum...)
	}
	for i, n := range other {
		sum[len(sum)-len(other)+i] += n
	}
	return sum
}
