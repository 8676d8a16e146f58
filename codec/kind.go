package codec

import "fmt"

// Kind is the type of a message, which determines how the receiver responds.
type Kind uint8

// The values are used on the wire.
const (
	KindPush      Kind = iota + 1 // fire-and-forget; not answered
	KindSend                      // answered by an acknowledgement
	KindRequest                   // answered by the handler's reply
	KindPing                      // answered by the Messenger itself
	KindGossip                    // best-effort broadcast, relayed when first seen
	KindBroadcast                 // reliable broadcast, never relayed
)

var kindNames = [...]string{
	KindPush: "push", KindSend: "send", KindRequest: "request",
	KindPing: "ping", KindGossip: "gossip", KindBroadcast: "broadcast",
}

// String returns the kind's name in lower case, such as "send".
func (k Kind) String() string {
	if k < KindPush || k > KindBroadcast {
		return fmt.Sprintf("kind(%d)", uint8(k))
	}
	return kindNames[k]
}
