package api

// Receipt is the result of a broadcast.
type Receipt struct {
	ID       string             `json:"id,omitempty"`      // of a reliable broadcast
	Reliable bool               `json:"reliable"`          // false: gossiped, so only Members is set
	Members  int                `json:"members"`           // other nodes that were alive
	Handled  []string           `json:"handled,omitempty"` // nodes whose handler returned nil
	Written  []string           `json:"written,omitempty"` // nodes without a mailbox, which do not acknowledge
	Failed   map[string]Failure `json:"failed,omitempty"`  // by node name

	// Unreached has the known members that a reliable broadcast was not sent to, by name.
	// They count as failures unless the caller asked for live members only.
	Unreached map[string]Failure `json:"unreached,omitempty"`
}

// Failure says why a node has not handled a broadcast.
type Failure struct {
	Error   string `json:"error"`          // the reason, for people
	Outcome string `json:"outcome"`        // NotDelivered, Unknown or HandlerFailed
	Code    Code   `json:"code,omitempty"` // what a send to this node alone would have failed with
}

// Recipients are the nodes that something for all members of a group has to reach.
type Recipients struct {
	Alive     []string           `json:"alive"`               // sorted
	Unreached map[string]Failure `json:"unreached,omitempty"` // members that have failed or just left
}
