package netconn

import "strings"

// restriction limits some of Parley's own listeners to particular nodes. It replaces the policy for those names.
type restriction struct {
	prefix string
	allows func(node string) bool
}

func (n *Network) restrictionOf(listener string) *restriction {
	if r := n.restriction.Load(); r != nil && strings.HasPrefix(listener, r.prefix) {
		return r
	}
	return nil
}
