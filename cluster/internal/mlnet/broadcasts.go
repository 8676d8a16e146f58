package mlnet

import (
	"errors"
	"slices"

	"github.com/hashicorp/memberlist"

	"github.com/parley-mesh/parley/cluster/internal/wire"
)

// captureAddr is the destination of the ping in TakeBroadcasts. It is not an IP address, so no peer can use it.
type captureAddr struct{}

func (captureAddr) Network() string { return "udp" }
func (captureAddr) String() string  { return "draw:0" }

// capturedPacket carries an intercepted ping packet back to TakeBroadcasts. It is an error, so that memberlist does not
// wait for an ack.
type capturedPacket []byte

func (capturedPacket) Error() string { return "the packet was drawn, and not sent" }

// TakeBroadcasts takes one packet's worth of messages from ml's broadcast queue. memberlist counts that as one
// transmission of each message.
//
// The queue is private, but memberlist piggybacks it on every ping. TakeBroadcasts therefore has memberlist send a
// ping, which the transport intercepts.
func (t *Transport) TakeBroadcasts(ml *memberlist.Memberlist) [][]byte {
	_, err := ml.Ping("", captureAddr{})
	packet, _ := errors.AsType[capturedPacket](err)
	return slices.DeleteFunc(slices.Collect(wire.Messages(packet)), func(m []byte) bool { return m[0] == wire.KindPing })
}

func isMemberGossip(message []byte) bool {
	return message[0] == wire.KindAlive || message[0] == wire.KindSuspect || message[0] == wire.KindDead
}

func (t *Transport) noteMemberGossip(packet []byte) {
	for m := range wire.Messages(packet) {
		if isMemberGossip(m) && t.OnMemberGossip != nil {
			t.OnMemberGossip()
			return
		}
	}
}
