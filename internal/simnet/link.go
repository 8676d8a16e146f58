package simnet

import (
	"slices"
	"time"
)

// On a path with a rate, a stream keeps its bytes as Linux does.
const (
	unsentMax = 512 << 10 // written, and not yet on the link
	flyingMax = 4 << 20   // on the link, or waiting for room at the receiver
	packetMax = 1400      // the smallest segment that a stream is cut into
)

// bottleneck is the buffer in front of a path with a rate.
//
// Streams keep it full, as TCP's usual congestion control does, and take turns segment by segment. Datagrams,
// handshakes and acknowledgements wait behind what is in it. It drops nothing: Fault.Loss does that.
type bottleneck struct {
	emptyAt time.Time   // when its last byte has left
	senders []*stream   // with unsent bytes, in the order of their turns
	timer   *time.Timer // for the next turn
}

// backlog returns how long a byte that enters the path now waits in its buffer.
func (p *path) backlog() time.Duration {
	if p.now.Rate == 0 {
		return 0
	}
	return max(time.Until(p.emptyAt), 0)
}

// occupy puts bytes into the buffer.
func (p *path) occupy(bytes int) {
	if p.now.Rate > 0 {
		takes := time.Duration(float64(8*bytes) / float64(p.now.Rate) * float64(time.Second))
		p.emptyAt = time.Now().Add(p.backlog() + takes)
	}
}

// segmentSize is what the path carries in two milliseconds, so that fast links need few timers.
func (p *path) segmentSize() int {
	if p.now.Rate == 0 {
		return segmentMax
	}
	return int(min(max(p.now.Rate/8/500, packetMax), segmentMax))
}

// offer gives s turns on its path while it has unsent bytes.
func (n *Network) offer(s *stream) {
	p := s.way()
	if len(s.unsent) > 0 && !slices.Contains(p.senders, s) {
		p.senders = append(p.senders, s)
		n.fill(p)
	}
}

// fill moves unsent bytes into the buffer of p until that is full. The caller holds mu.
func (n *Network) fill(p *path) {
	for len(p.senders) > 0 {
		if excess := p.backlog() - p.now.Buffer; excess > 0 {
			n.fillAfter(p, excess)
			return
		}
		s := p.senders[0]
		p.senders = p.senders[1:]
		if len(s.unsent) == 0 || s.queued >= flyingMax {
			continue // an arrival offers it again
		}
		s.transmit(s.takeUnsent(p.segmentSize()))
		if len(s.unsent) > 0 {
			p.senders = append(p.senders, s)
		}
	}
}

func (n *Network) fillAfter(p *path, d time.Duration) {
	if p.timer != nil {
		p.timer.Reset(d)
		return
	}
	p.timer = time.AfterFunc(d, func() {
		n.mu.Lock()
		defer n.mu.Unlock()
		n.fill(p)
	})
}

// takeUnsent removes the next segment of at most size bytes. Small writes are joined.
func (s *stream) takeUnsent(size int) (g segment) {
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
