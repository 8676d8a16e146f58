package api

type GroupMember struct {
	Group string `json:"group"`
	Node  string `json:"node"`
	GroupLoad
	Error string `json:"error,omitempty"` // why GroupLoad is missing
}

// GroupLoad mirrors unicast.GroupStats.
type GroupLoad struct {
	Slots    int    `json:"slots"` // 0 means no limit
	Running  int    `json:"running"`
	Waiting  int    `json:"waiting"` // senders that are waiting for a slot
	Handled  uint64 `json:"handled"`
	Failed   uint64 `json:"failed"`
	Rejected uint64 `json:"rejected"`
}
