package unicast

import (
	"fmt"

	"github.com/parley-mesh/parley/codec"
)

// endLocked ends the Stream with cause, unless it has ended. A failure drops its data. The caller holds mu.
func (s *Stream) endLocked(cause error) {
	if s.ctx.Err() != nil {
		return
	}
	s.cancel(cause)
	// After an orderly end, reads must still return io.EOF.
	if cause != errStreamOver {
		s.stopReadingLocked()
		s.out.Chunks = nil
	}
	s.set.count(func(n *StreamStats) { *n.endedBy(cause)++ })
	s.releaseLocked()
}

// holdLocked runs f in a goroutine, until whose end the Stream keeps its place. It returns false if the Stream
// or the Messenger has ended. The caller holds mu.
func (s *Stream) holdLocked(f func()) bool {
	if s.ctx.Err() != nil {
		return false
	}
	started := s.set.m.tasks.Start(func() {
		defer func() {
			s.mu.Lock()
			defer s.mu.Unlock()
			s.holders--
			s.releaseLocked()
		}()
		f()
	})
	if started {
		s.holders++
	}
	return started
}

// releaseLocked frees the place of an ended Stream that has no holder. The caller holds mu.
func (s *Stream) releaseLocked() {
	if s.ctx.Err() != nil && s.holders == 0 {
		s.set.removeLocked(s)
	}
}

// abortLocked is end, and has the pump send the peer a reset. The caller holds mu.
func (s *Stream) abortLocked(cause error, reset codec.StreamReset, text string) {
	if s.ctx.Err() != nil {
		return
	}
	s.reset = codec.StreamAck{State: codec.StreamEnded, Reset: reset, Text: text}
	// An opening that failed has no pump yet. While a stream is being accepted, the acknowledgement carries the reset.
	if s.opener {
		s.startPumpLocked()
	}
	s.endLocked(cause)
}

// damagedLocked aborts the Stream because the peer has violated the protocol. The caller holds mu.
func (s *Stream) damagedLocked(err error) error {
	err = fmt.Errorf("%w: %w", ErrStreamDamaged, err)
	s.abortLocked(err, codec.StreamResetProtocol, err.Error())
	return err
}
