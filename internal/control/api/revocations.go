package api

// MaxPublication is the largest JSON body of a Publication, in bytes. The longest list takes about half of it.
const MaxPublication = 3 << 20

// Publication publishes a revocation list.
type Publication struct {
	Signed string `json:"signed,omitempty"` // by the authority, in PEM; empty: only return the present lists
}

// PublicationReport answers a Publication.
type PublicationReport struct {
	Signed  string     `json:"signed,omitempty"`  // the present lists, if none was given
	Nodes   []NodeList `json:"nodes,omitempty"`   // the members that should have the given one, by name
	Unasked []string   `json:"unasked,omitempty"` // the members that are revoked, or have left
}

// NodeList is one node in a PublicationReport.
type NodeList struct {
	Node   string `json:"node"`            // its name
	Status string `json:"status"`          // alive, failed
	Error  string `json:"error,omitempty"` // why it is not known to have the list
}
