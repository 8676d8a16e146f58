package mlnet

import (
	"net/netip"
	"strings"
	"sync"

	"github.com/parley-mesh/parley/cluster/internal/wire"
)

type paddedProbes struct {
	mu     sync.Mutex
	count  uint32
	probes [256]*probe
}

// SendPadded sends a probe, padded to size bytes before encryption, to the instance with the given key. The returned
// channel is closed when the ack arrives.
//
// The peer's memberlist skips the padding as an unknown field, and this node's memberlist ignores the ack. The probe is
// not used to measure round-trip time, since it takes longer on a slow link.
func (t *Transport) SendPadded(key string, to netip.AddrPort, size int) (acked <-chan struct{}) {
	p := t.padded.add(to)
	ping := func(padding int) []byte {
		return wire.Labeled(t.Label, wire.Message(wire.KindPing, "SeqNo", p.number, "Node", key, "Pad", strings.Repeat(" ", padding)))
	}
	const least = 32 // shorter strings have a shorter header
	packet := ping(least + size - len(ping(least)))
	_ = t.writePacket(packet, key, to) // an error counts as a lost probe
	return p.acked
}

// paddedBit separates the sequence numbers of padded probes from memberlist's.
const paddedBit = 1 << 31

func (s *paddedProbes) add(to netip.AddrPort) *probe {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.count++
	p := &probe{number: s.count | paddedBit, to: to, acked: make(chan struct{})}
	s.probes[p.number%uint32(len(s.probes))] = p
	return p
}

func (s *paddedProbes) noteReceived(packet []byte, from netip.AddrPort) {
	number, ok := wire.ProbeNumber(packet, wire.KindAck)
	if !ok || number&paddedBit == 0 {
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	slot := &s.probes[number%uint32(len(s.probes))]
	if p := *slot; p != nil && p.number == number && p.to == from {
		*slot = nil
		close(p.acked)
	}
}
