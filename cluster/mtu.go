package cluster

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/mlnet"
	"github.com/parley-mesh/parley/cluster/internal/roster"
)

// MinMTU is the least Config.MTU. A packet of that size has room for any member's record.
const MinMTU = 1000

// What a gossip packet has beyond memberlist's UDPBufferSize, in bytes.
const (
	checksumSize = 5
	headersIPv4  = 20 + 8 // with UDP's
	headersIPv6  = 40 + 8
)

// fitMTU lowers memberlist's UDPBufferSize so that packets fit Config.MTU.
func (s *settings) fitMTU(bufferSize int) int {
	if s.MTU == 0 {
		return bufferSize
	}
	return min(bufferSize, s.MTU-headersIPv6-checksumSize)
}

// usualMTUs are the sizes that ProbeMTU tries below that of a full packet. The largest come first,
// so that a full queue, which drops the end of a burst, does not look like a small MTU.
var usualMTUs = []int{1420, 1400, 1380, 1360, 1320, 1280, 1200, MinMTU}

const (
	// mtuRounds is how often a full probe must be lost while a smaller one is answered. Random loss rarely does that.
	mtuRounds = 6

	// mtuPatience is the time for an answer, beyond one and a half round trips.
	mtuPatience = 100 * time.Millisecond
)

// ProbeMTU checks whether this node's largest gossip packets reach a live member. If they are lost and smaller ones
// are not, it returns the size of the largest IP packet that has arrived, of some usual sizes. Otherwise it returns 0.
//
// It takes one round trip on a good path. On a bad one it takes about ten, and 0.7 s. Call it after [Node.ProbeUDP] has succeeded.
//
// Errors: [*LookupError], [ErrClosed], the cause of ctx.
func (n *Node) ProbeMTU(ctx context.Context, name string) (mtu int, err error) {
	r, err := n.liveMember(name)
	if err != nil {
		return 0, err
	}
	full := n.timing.packetSize() + checksumSize + n.packetOverhead(r)
	sizes := []int{full}
	for round := range 1 + mtuRounds {
		largest := n.largestAnswered(ctx, r, sizes)
		switch {
		case n.stopping():
			return 0, n.closedError("probe " + name)
		case ctx.Err() != nil:
			return 0, fmt.Errorf("cluster: probe the MTU to %s: %w", name, context.Cause(ctx))
		case largest == full:
			return 0, nil
		case round == 0:
			// The full probe is lost. From now on smaller ones go with it.
			sizes = append(sizes, slices.DeleteFunc(slices.Clone(usualMTUs), func(size int) bool { return size >= full })...)
		case largest == 0:
			return 0, nil // the member is slow, or the loss does not depend on the size
		}
		mtu = max(mtu, largest)
	}
	return mtu, nil
}

// packetOverhead returns the bytes that encryption, UDP and IP add to a packet for r.
func (n *Node) packetOverhead(r *roster.Record) int {
	overhead := headersIPv6
	if n.dialer.PacketAddr(r).Addr().Is4() {
		overhead = headersIPv4
	}
	if n.Keys() != nil {
		overhead += mlnet.EncryptionOverhead
	}
	return overhead
}

// largestAnswered sends a probe for each size of an IP packet, and returns the first size that is answered in time, or 0.
func (n *Node) largestAnswered(ctx context.Context, r *roster.Record, descending []int) int {
	acks := make([]<-chan struct{}, len(descending))
	for i, size := range descending {
		acks[i] = n.transport.SendPadded(r.Key, n.dialer.PacketAddr(r), size-n.packetOverhead(r))
	}
	roundTrip, _ := n.transport.RoundTrip(r.Key)
	ctx, cancel := context.WithTimeout(ctx, roundTrip*3/2+mtuPatience)
	defer cancel()
	select {
	case <-acks[0]:
	case <-ctx.Done():
	}
	for i, acked := range acks {
		select {
		case <-acked:
			return descending[i]
		default:
		}
	}
	return 0
}
