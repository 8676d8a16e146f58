package mlnet

import (
	"hash/maphash"
	"sync/atomic"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/wire"
)

// echoSeconds is the longest time for which a message is remembered. It is shorter than the time for which memberlist
// remembers a dead node, after which an old message about that node would be new again.
const echoSeconds = 15

// echoes recognizes incoming membership gossip that this node has already sent.
//
// memberlist forwards exactly the messages that it accepts, so such a duplicate would change nothing. A node receives
// each message about a dozen times, and decoding the duplicates would be most of the work in a mass start.
type echoes struct {
	seed maphash.Seed
	sent [8192]atomic.Uint32 // message hashes; a collision only costs an extra decode
}

func (e *echoes) slot(message []byte, now time.Time) (*atomic.Uint32, uint32) {
	sum := maphash.Bytes(e.seed, message)
	return &e.sent[sum%uint64(len(e.sent))], uint32(sum>>32) + uint32(now.Unix()/echoSeconds)
}

// note remembers the gossip in an outbound packet.
func (e *echoes) note(packet []byte, now time.Time) {
	for m := range wire.Messages(packet) {
		if isMemberGossip(m) {
			slot, sum := e.slot(m, now)
			slot.Store(sum)
		}
	}
}

// strip returns an inbound packet without echoes, or nil if nothing is left.
func (e *echoes) strip(packet []byte, now time.Time) []byte {
	return wire.Without(packet, func(m []byte) bool {
		slot, sum := e.slot(m, now)
		return slot.Load() == sum
	})
}
