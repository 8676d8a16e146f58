package mlnet

import (
	"hash/maphash"
	"sync/atomic"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/wire"
)

// echoSeconds is the longest time for which a sent message is remembered. memberlist remembers a dead node for longer,
// which matters because it would accept an old message again after forgetting the node.
const echoSeconds = 15

// echoes recognizes incoming membership gossip that this node has already sent.
//
// memberlist forwards exactly the messages that it accepts, so receiving one of them again changes nothing. A node
// receives each message about a dozen times, and decoding the duplicates would be most of the work when many nodes
// start together.
type echoes struct {
	seed maphash.Seed
	sent [8192]atomic.Uint32 // message hashes; a collision only costs an extra decode
}

func (e *echoes) slot(message []byte, now time.Time) (*atomic.Uint32, uint32) {
	sum := maphash.Bytes(e.seed, message)
	return &e.sent[sum%uint64(len(e.sent))], uint32(sum>>32) + uint32(now.Unix()/echoSeconds)
}

func (e *echoes) note(packet []byte, now time.Time) {
	for m := range wire.Messages(packet) {
		if isMemberGossip(m) {
			slot, sum := e.slot(m, now)
			slot.Store(sum)
		}
	}
}

// strip removes the gossip that this node has already sent from an inbound packet. It returns nil if nothing is left.
func (e *echoes) strip(packet []byte, now time.Time) []byte {
	return wire.Without(packet, func(m []byte) bool {
		slot, sum := e.slot(m, now)
		return slot.Load() == sum
	})
}
