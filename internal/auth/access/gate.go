package access

import (
	"github.com/parley-mesh/parley/identity"
	"github.com/parley-mesh/parley/internal/auth/gate"
	"github.com/parley-mesh/parley/internal/friend"
)

// GateOf returns the gate of the node that uses id, or nil if id is nil or has no gate. A nil gate is always open.
func GateOf(id *identity.Identity) *gate.Gate {
	if id == nil {
		return nil
	}
	return friend.Of(id).Gate.Load()
}
