package mlnet

import (
	"errors"
	"slices"

	"github.com/hashicorp/memberlist"

	"github.com/parley-mesh/parley/cluster/internal/wire"
)

// drawAddr is where the ping of TakeBroadcasts goes. No peer can name it, since it is no IP address.
type drawAddr struct{}

func (drawAddr) Network() string { return "udp" }
func (drawAddr) String() string  { return "draw:0" }

// drawn carries the packet of that ping back. As an error it also keeps memberlist from waiting for an ack.
type drawn []byte

func (drawn) Error() string { return "the packet was drawn, and not sent" }

// TakeBroadcasts takes a packet's worth of messages from the queue of ml, for which that counts as one transmission.
//
// The queue is private, but memberlist fills each ping from it. So this has it send one, which the transport keeps.
func (t *Transport) TakeBroadcasts(ml *memberlist.Memberlist) [][]byte {
	_, err := ml.Ping("", drawAddr{})
	packet, _ := errors.AsType[drawn](err)
	return slices.DeleteFunc(slices.Collect(wire.Messages(packet)), func(m []byte) bool { return m[0] == wire.KindPing })
}

// isNews reports whether a message is memberlist's gossip about a member.
func isNews(message []byte) bool {
	return message[0] == wire.KindAlive || message[0] == wire.KindSuspect || message[0] == wire.KindDead
}

// noteNews calls OnMemberGossip if a packet has any.
func (t *Transport) noteNews(packet []byte) {
	for m := range wire.Messages(packet) {
		if isNews(m) && t.OnMemberGossip != nil {
			t.OnMemberGossip()
			return
		}
	}
}
