package mlnet

import "github.com/parley-mesh/parley/cluster/internal/wire"

// Audience determines what the receiver of a packet may read. Having the gossip key is not sufficient, because a
// revoked node still has it.
type Audience int

const (
	// Trusted receives whole packets.
	Trusted Audience = iota

	// Unknown receives only the messages addressed to it, without piggybacked gossip. It may be a node that has just
	// joined, or a revoked one that probes under another name.
	Unknown

	// Rejected receives nothing, so its probes fail and memberlist declares it dead.
	Rejected
)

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
	}
	return false
}
