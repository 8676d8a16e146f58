package unicast

import (
	"errors"
	"time"

	"github.com/parley-mesh/parley/codec"
)

// encode appends f as a frame of s. Its topic has been checked, so that cannot fail.
func (s *Stream) encode(dst []byte, f codec.StreamFrame) []byte {
	f.ID, f.Opener, f.ToInstance = s.id, s.opener, s.instance
	dst, _ = f.Append(dst)
	return dst
}

// receive applies a frame of this Stream and returns its acknowledgement.
func (s *Stream) receive(f *codec.StreamFrame, owned bool) codec.StreamAck {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.applyAckLocked(codec.StreamAck{Credit: f.Credit, Reset: f.Reset, Text: f.Text}) {
		// The frame is a reset or has false credit, or the Stream had ended before.
		return s.finalAckLocked()
	}
	if f.Window != 0 {
		s.resizeReceiveWindowLocked(f)
	}
	state, err := s.in.Accept(f, owned)
	switch {
	case err != nil:
		s.damagedLocked(err)
		return s.finalAckLocked()
	case s.in.Fresh:
		s.noteDataLocked(inward)
		s.arrived.Notify()
	case state == codec.StreamTaken && f.Data != nil && !s.in.Stopped:
		// The peer has repeated a frame whose acknowledgement it did not get.
		s.set.count(func(n *StreamStats) { n.FramesAgain++ })
	}
	ack := codec.StreamAck{State: state, Credit: s.in.AckCredit()}
	s.advanceLocked() // after AckCredit, which may have made a window update needless
	return ack
}

// applyAckLocked applies the peer's state, and reports whether the Stream goes on. The caller holds mu.
func (s *Stream) applyAckLocked(ack codec.StreamAck) bool {
	s.heard, s.carrierFailed = time.Now(), false
	switch {
	case ack.State == codec.StreamUnknown:
		// The peer has restarted, or has given the stream up.
		s.endLocked(ErrStreamLost)
	case ack.Reset != codec.StreamResetNone:
		s.endLocked(resetError(s.node, s.topic, ack.Reset, ack.Text))
	default:
		if err := s.out.Learn(ack.Credit); err != nil {
			s.damagedLocked(err)
		}
	}
	s.progress.Notify()
	return s.ctx.Err() == nil
}

// finalAckLocked answers the frames that arrive after the end. The caller holds mu.
func (s *Stream) finalAckLocked() codec.StreamAck {
	switch {
	case s.failure() == nil:
		// The stream has ended in order, and the peer may still need the last credit.
		return codec.StreamAck{Credit: s.in.Credit()}
	case s.reset.Reset != codec.StreamResetNone:
		// This side has aborted it, and its reset may not have arrived.
		return s.reset
	}
	return codec.StreamAck{State: codec.StreamUnknown}
}

// fatalError returns the error with which a failed frame ends the Stream, or nil if a retry may help.
func (s *Stream) fatalError(err error) error {
	failure, ok := errors.AsType[*Error](err)
	switch {
	case err == nil:
		return nil
	case errors.Is(err, ErrClosed):
		return ErrClosed
	case errors.Is(err, ErrClosing):
		return ErrClosing // the peer has closed all its streams
	case ok && rejectsFrames(failure, s.node):
		return failure
	case s.peerRestarted():
		return ErrStreamLost
	}
	return nil
}

// rejectsFrames reports whether node would answer each further frame with the same failure.
func rejectsFrames(failure *Error, node string) bool {
	return failure.Outcome == Handled || isDistrust(failure, node) ||
		errors.Is(failure, ErrNoListener) || errors.Is(failure, ErrNotUnderstood) ||
		errors.As(failure, new(*codec.LimitError)) ||
		errors.As(failure, new(*codec.FormatError)) ||
		errors.As(failure, new(*codec.VersionError))
}
