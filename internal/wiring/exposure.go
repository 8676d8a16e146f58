package wiring

// NoClusterName is the cluster name with which a user explicitly chooses the empty one.
const NoClusterName = "-"

// OpenError reports that a node without an identity would be open to other machines, although its user has not chosen
// that.
type OpenError struct {
	Name     string
	Addr     string // the address that exposes the node, as it was given
	Keyed    bool   // the node has a gossip key
	Observer bool
}

// Danger describes what would happen, without advice. setting is how the user has specified Addr.
func (e *OpenError) Danger(setting string) string {
	s := "other machines could reach it (" + setting + ")"
	if e.Observer {
		s = "it would connect to other machines"
	}
	s += " without authentication or encryption"
	if e.Keyed {
		s += ", because a gossip key protects only the member list"
	}
	return s
}

func (e *OpenError) Error() string {
	return "would expose the node " + e.Name + ": " + e.Danger(e.Addr) +
		`; give it an identity (see "parley init" and "parley ca invite"), or set Config.Insecure and a cluster name if you trust the whole network`
}
