package unicast

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/await"
)

// end ends the Stream with cause, unless it has ended. A failure drops its data. The caller holds mu.
func (s *Stream) end(cause error) {
	if s.ctx.Err() != nil {
		return
	}
	if s.cancel(cause); cause != errStreamOver {
		s.stopReading()
		s.out.Chunks = nil
	}
	s.set.count(func(n *StreamStats) { *n.endedBy(cause)++ })
	s.release()
}

// hold runs f in a goroutine, until whose end the Stream keeps its slot. The caller holds mu.
func (s *Stream) hold(f func()) {
	if s.ctx.Err() == nil && s.set.m.crew.Start(func() {
		defer func() {
			s.mu.Lock()
			defer s.mu.Unlock()
			s.holders--
			s.release()
		}()
		f()
	}) {
		s.holders++
	}
}

// release frees the slot of an ended Stream that has no holder. The caller holds mu.
func (s *Stream) release() {
	if s.ctx.Err() != nil && s.holders == 0 {
		s.set.remove(s)
	}
}

// abort is end, and sends the peer a reset for up to StreamTimeout. The caller holds mu.
func (s *Stream) abort(cause error, reset codec.StreamReset, text string) {
	if s.ctx.Err() != nil {
		return
	}
	s.reset = codec.StreamAck{State: codec.StreamEnded, Reset: reset, Text: text}
	if s.handling && s.holders == 0 { // it is being accepted, so the acknowledgement carries the reset
		s.end(cause)
		return
	}
	s.hold(func() {
		ctx, cancel := context.WithTimeout(s.set.m.ctx, s.set.m.cfg.StreamTimeout)
		defer cancel()
		frame := s.encode(nil, codec.StreamFrame{Reset: reset, Text: text})
		for pause := streamBackoff; ; {
			if _, failure := s.exchange(ctx, frame, codec.Headers{}, s.set.frameTimeout()); failure == nil || s.peerRestarted() || !pause.Sleep(ctx) {
				return
			}
		}
	})
	s.end(cause)
}

// damaged aborts the Stream because the peer has violated the protocol. The caller holds mu.
func (s *Stream) damaged(err error) error {
	err = fmt.Errorf("%w: %w", ErrStreamDamaged, err)
	s.abort(err, codec.StreamResetProtocol, err.Error())
	return err
}

// finalAck answers the frames that arrive after the end. The caller holds mu.
func (s *Stream) finalAck() codec.StreamAck {
	if s.failure() != nil {
		return cmp.Or(s.reset, codec.StreamAck{State: codec.StreamUnknown})
	}
	return codec.StreamAck{Credit: s.in.Credit()}
}

// watch checks the liveness of the peer of an open Stream, until that ends.
func (s *Stream) watch() {
	timeout := s.set.m.cfg.StreamTimeout
	for await.Sleep(s.ctx, max(timeout/12, time.Millisecond)) {
		s.mu.Lock()
		switch silent := time.Since(s.heard); {
		case silent > timeout:
			s.end(fmt.Errorf("%w for %v", ErrStreamTimeout, timeout))
		case s.set.room.Overdue(s.claim, len(s.in.Part), timeout):
			s.abort(errNoRoom, codec.StreamResetProgram, errNoRoom.Error())
		case silent > timeout/3:
			s.checkDue = true
			s.advance()
		}
		s.mu.Unlock()
	}
}

// drain gives the late Streams, or the others, half of ctx's time to end. Then it aborts them and
// returns their number.
func (x *streams) drain(ctx context.Context, late bool) (aborted int) {
	open := slices.DeleteFunc(x.all(), func(s *Stream) bool { return s.late != late })
	awaitRemoval := func(ctx context.Context, cancel func()) {
		defer cancel()
		for _, s := range open {
			select {
			case <-s.removed:
			case <-ctx.Done():
			case <-x.m.ctx.Done():
			}
		}
	}
	awaitRemoval(await.Share(ctx, 0.5))
	for _, s := range open {
		s.mu.Lock()
		if s.ctx.Err() == nil {
			aborted++
			s.abort(ErrClosed, codec.StreamResetClosing, "")
		}
		s.mu.Unlock()
	}
	awaitRemoval(context.WithTimeout(ctx, streamBackoff.Max)) // for the resets
	return aborted
}
