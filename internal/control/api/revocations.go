package api

// MaxPublication is the maximum size of a Publication in JSON, in bytes. The longest revocation list takes about half
// of that.
const MaxPublication = 3 << 20

type Publication struct {
	Signed string `json:"signed,omitempty"` // the CA-signed list in PEM; if empty, only return the current lists
}

type PublicationReport struct {
	Signed  string     `json:"signed,omitempty"`  // the current lists, if the request had none
	Nodes   []NodeList `json:"nodes,omitempty"`   // the members that should have the new list, sorted by name
	Unasked []string   `json:"unasked,omitempty"` // members that were skipped because they are revoked or have left
}

type NodeList struct {
	Node   string `json:"node"`
	Status string `json:"status"`          // alive, failed
	Error  string `json:"error,omitempty"` // why the node is not known to have the list
}
