package simnet

import (
	"time"

	"github.com/parley-mesh/parley/internal/net/underlay"
)

// acks tracks the acknowledgements of a stream's data. They need no timers, because they are counted lazily when the
// progress is queried.
type acks struct {
	returning []ack // in flight, in order of arrival
	progress  underlay.Progress
}

type ack struct {
	due       time.Time
	bytes     int
	roundTrip time.Duration
}

func (s *stream) expectAckLocked(g segment, now time.Time) {
	s.countAcksLocked(now)
	back := s.peer.path
	due := now.Add(latency + back.fault.Latency + back.backlog())
	s.returning = append(s.returning, ack{due, len(g.data), due.Sub(g.sent)})
}

func (s *stream) countAcksLocked(now time.Time) {
	if s.peer.path.fault.Cut {
		return
	}
	for len(s.returning) > 0 && !s.returning[0].due.After(now) {
		a := s.returning[0]
		s.returning = s.returning[1:]
		s.progress.Acknowledged += uint64(a.bytes)
		s.measureLocked(a.roundTrip)
	}
}

// measureLocked adds a round-trip sample, with the weight that TCP gives it (RFC 6298).
func (s *stream) measureLocked(roundTrip time.Duration) {
	p := &s.progress
	if p.RoundTrip == 0 {
		p.RoundTrip, p.MinRoundTrip = roundTrip, roundTrip
	}
	p.RoundTrip += (roundTrip - p.RoundTrip) / 8
	p.MinRoundTrip = min(p.MinRoundTrip, roundTrip)
}

func (s *stream) Progress() (_ underlay.Progress, known bool) {
	s.n.mu.Lock()
	defer s.n.mu.Unlock()
	s.countAcksLocked(time.Now())
	p := s.progress
	p.Pending = int(s.written - p.Acknowledged)
	if len(s.queue) > 0 && s.queue[0].stopped > 3 { // the segment and three retransmissions, the threshold that package tcp uses
		p.Unanswered = time.Since(s.queue[0].sent)
	}
	return p, true
}

func (s *stream) Retransmissions() int {
	s.n.mu.Lock()
	defer s.n.mu.Unlock()
	if len(s.queue) == 0 {
		return 0
	}
	return max(s.queue[0].stopped-1, 0)
}
