package mlnet

import (
	"errors"
	"slices"

	"github.com/hashicorp/memberlist"

	"github.com/parley-mesh/parley/cluster/internal/wire"
)

// captureAddr is where the ping of TakeBroadcasts goes. No peer can name it, since it is no IP address.
type captureAddr struct{}

func (captureAddr) Network() string { return "udp" }
func (captureAddr) String() string  { return "draw:0" }

// capturedPacket carries the packet of that ping back. As an error it also keeps memberlist from waiting for an ack.
type capturedPacket []byte

func (capturedPacket) Error() string { return "the packet was drawn, and not sent" }

// TakeBroadcasts takes a packet's worth of messages from the queue of ml, for which that counts as one transmission.
//
// The queue is private, but memberlist fills each ping from it. So this has it send one, which the transport keeps.
func (t *Transport) TakeBroadcasts(ml *memberlist.Memberlist) [][]byte {
	_, err := ml.Ping("", captureAddr{})
	packet, _ := errors.AsType[capturedPacket](err)
	return slices.DeleteFunc(slices.Collect(wire.Messages(packet)), func(m []byte) bool { return m[0] == wire.KindPing })
}

// isMemberGossip reports whether a message is memberlist's gossip about a member.
func isMemberGossip(message []byte) bool {
	return message[0] == wire.KindAlive || message[0] == wire.KindSuspect || message[0] == wire.KindDead
}

// noteMemberGossip calls OnMemberGossip if a packet has any.
func (t *Transport) noteMemberGossip(packet []byte) {
	for m := range wire.Messages(packet) {
		if isMemberGossip(m) && t.OnMemberGossip != nil {
			t.OnMemberGossip()
			return
		}
	}
}
