package simnet

import (
	"slices"
	"time"
)

// On a rate-limited path, a stream buffers its data as Linux does.
const (
	unsentMax   = 512 << 10 // bytes written but not yet transmitted
	inFlightMax = 4 << 20   // bytes in flight or waiting for space at the receiver
	packetMax   = 1400      // the smallest segment size
)

// A bottleneck is the buffer in front of a rate-limited path or uplink.
//
// Streams keep the buffer full, as TCP's usual congestion control does, and are served round-robin by segment.
// Datagrams, handshakes and acknowledgements queue behind that data. The buffer never drops packets; only Fault.Loss
// does.
type bottleneck struct {
	rate    int64
	buffer  time.Duration
	emptyAt time.Time // when its last byte will have been sent
	senders []*stream // streams with unsent data, in round-robin order
	timer   *time.Timer
}

func (b *bottleneck) limit(f Fault) { b.rate, b.buffer = f.Rate, f.Buffer }

// backlog returns how long a byte that enters the path now waits in its buffer.
func (b *bottleneck) backlog() time.Duration {
	if b.rate == 0 {
		return 0
	}
	return max(time.Until(b.emptyAt), 0)
}

func (b *bottleneck) occupy(bytes int) {
	if b.rate > 0 {
		takes := time.Duration(float64(8*bytes) / float64(b.rate) * float64(time.Second))
		b.emptyAt = time.Now().Add(b.backlog() + takes)
	}
}

// segmentSize returns the bytes that the path carries in two milliseconds, so that fast links need few timers.
func (b *bottleneck) segmentSize() int {
	if b.rate == 0 {
		return segmentMax
	}
	return int(min(max(b.rate/8/500, packetMax), segmentMax))
}

func (n *Network) offerLocked(s *stream) {
	b := s.path.bottleneck
	if len(s.unsent) > 0 && !slices.Contains(b.senders, s) {
		b.senders = append(b.senders, s)
		n.fillLocked(b)
	}
}

// fillLocked moves unsent bytes into the buffer of b until that is full. The caller holds mu.
func (n *Network) fillLocked(b *bottleneck) {
	for len(b.senders) > 0 {
		if excess := b.backlog() - b.buffer; excess > 0 {
			n.fillAfter(b, excess)
			return
		}
		s := b.senders[0]
		b.senders = b.senders[1:]
		if s.path.bottleneck != b {
			n.offerLocked(s) // the stream's path now has another bottleneck
			continue
		}
		if len(s.unsent) == 0 || s.queued >= inFlightMax {
			continue // s is queued again when a segment arrives
		}
		s.transmitLocked(s.takeUnsentLocked(b.segmentSize()))
		if len(s.unsent) > 0 {
			b.senders = append(b.senders, s)
		}
	}
}

func (n *Network) fillAfter(b *bottleneck, d time.Duration) {
	if b.timer != nil {
		b.timer.Reset(d)
		return
	}
	b.timer = time.AfterFunc(d, func() {
		n.mu.Lock()
		defer n.mu.Unlock()
		n.fillLocked(b)
	})
}

// takeUnsentLocked removes the next segment of at most size bytes. Small writes are coalesced.
func (s *stream) takeUnsentLocked(size int) (g segment) {
	for len(s.unsent) > 0 && len(g.data) < size {
		first := &s.unsent[0]
		take := min(size-len(g.data), len(first.data))
		if g.data == nil {
			g.data = first.data[:take:take]
		} else {
			g.data = append(g.data, first.data[:take]...)
		}
		first.data = first.data[take:]
		if len(first.data) == 0 {
			g.fin = first.fin
			s.unsent = s.unsent[1:]
		}
	}
	s.unsentBytes -= len(g.data)
	if s.unsentBytes <= unsentMax/2 { // Linux wakes a writer at half of the limit, too
		s.writable.Broadcast()
	}
	return g
}
