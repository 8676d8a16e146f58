package mlnet

import "github.com/parley-mesh/parley/cluster/internal/wire"

// Audience says what the receiver of a packet may read. The gossip key alone entitles to nothing, since a revoked
// node keeps it.
type Audience int

const (
	// Trusted gets whole packets.
	Trusted Audience = iota

	// Unknown gets what is meant for it, without the gossip that memberlist adds. It may be a node that has just
	// joined, or a revoked one that probes under another name.
	Unknown

	// Rejected gets nothing. So it fails its probes, and memberlist gives it up.
	Rejected
)

// filter returns the part of a packet that the audience may read, or nil.
func (a Audience) filter(packet []byte) []byte {
	switch a {
	case Trusted:
		return packet
	case Unknown:
		return wire.Without(packet, isGossip)
	}
	return nil
}

func isGossip(message []byte) bool {
	switch message[0] {
	case wire.KindAlive, wire.KindSuspect, wire.KindDead:
		return true
	case wire.KindUser:
		msg := message[1:]
		return len(msg) >= wire.MsgHeader && msg[1] == wire.MsgGossip
	}
	return false
}
