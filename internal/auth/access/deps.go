package access

import "github.com/parley-mesh/parley/identity"

// Identified is a node, or a decorator that forwards the node's identity.
type Identified interface{ Identity() *identity.Identity }

func forwardedIdentity(node any) (id *identity.Identity, ok bool) {
	if n, ok := node.(Identified); ok {
		return n.Identity(), true
	}
	return nil, false
}
