package wiring

import (
	"fmt"
)

// PortDownError means that a node offers a port, but cannot reach the program behind it.
type PortDownError struct {
	Reason string // omits the program's address, which callers must not learn
}

func (e *PortDownError) Error() string { return "nothing is listening at its target: " + e.Reason }

// OtherListenersError lists the listeners that a node has instead of the one that was dialed.
type OtherListenersError struct{ Names string }

func (e *OtherListenersError) Error() string { return "it has " + e.Names }

// ReservedListenerError means that the offer rules of the dialer's own policy reserve a listener's name for other nodes.
type ReservedListenerError struct{ Node, Listener string }

func (e *ReservedListenerError) Error() string {
	return fmt.Sprintf("this node's policy does not let %s offer %s", e.Node, e.Listener)
}

// Rule returns the policy line that would allow the connection.
func (e *ReservedListenerError) Rule() string { return "node:" + e.Node + " offer " + e.Listener }
