package unicast

import (
	"context"
	"errors"
	"time"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/protocol/scan"
	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
	"github.com/parley-mesh/parley/unicast/internal/flow"
)

// streamBackoff is the backoff for attempts to reach a stream's peer. Copy it before use.
var streamBackoff = await.Backoff{Min: 10 * time.Millisecond, Max: time.Second}

// A sendLoop sends the frames of one Stream and applies their acknowledgments. Only its own goroutine uses its fields.
//
// It has no retransmission timer: a frame is resent only if its carrier fails or the peer rejects it.
type sendLoop struct {
	s       *Stream
	route   route
	backoff await.Backoff
	frames  []sentFrame // unacknowledged frames, oldest first
	carried int         // number of frames sent on the current carrier; the rest must be resent
}

type sentFrame struct {
	chunk  *flow.Chunk
	window uint8 // see wirefmt.StreamFrame
	at     time.Time
}

var errFrameRejected = errors.New("the peer has no buffer space for a frame")

func (s *Stream) startSendLoopLocked() {
	if !s.sendLoopStarted {
		p := &sendLoop{s: s, route: route{s: s}, backoff: streamBackoff}
		s.sendLoopStarted = s.holdLocked(p.run)
	}
}

// advanceLocked must be called after each change of the Stream's state. It wakes the send loop if there is a frame to
// send, and ends the Stream once both directions have finished.
func (s *Stream) advanceLocked() {
	switch {
	case s.updateIsDueLocked() || !s.congested && s.out.Due():
		select {
		case s.wake <- struct{}{}:
		default:
		}
	case !s.handling && s.update == nil && len(s.out.InFlight) == 0 && s.out.Finished() && s.in.Finished():
		s.endLocked(errStreamOver)
	}
}

func (s *Stream) updateIsDueLocked() bool {
	return s.update == nil && (s.checkDue || s.in.NeedsWindowUpdate())
}

func (p *sendLoop) run() {
	defer p.route.close()
	for p.s.ctx.Err() == nil {
		if err := p.step(); err != nil {
			p.recover(err)
		}
	}
	p.sendReset()
}

func (p *sendLoop) step() error {
	s := p.s
	if p.route.carrier == nil {
		if len(p.frames) == 0 {
			select { // wait before dialing, because a stream that only receives may never need a connection
			case <-s.wake:
			case <-s.poll.wanted():
			case <-s.ctx.Done():
				return nil
			}
		}
		if err := p.route.open(s.ctx); err != nil {
			return err
		}
	}
	if p.route.upgrade() {
		// Resend the unacknowledged frames on the new Pipeline.
		p.carried = 0
	}
	carrier := p.route.carrier
	for frame := p.next(carrier); frame != nil; frame = p.next(carrier) {
		if err := carrier.Send(s.ctx, frame); err != nil {
			return err
		}
	}
	select {
	case <-carrier.Ready():
		return p.receive(carrier)
	case result := <-p.route.dialing:
		p.route.dialEnded(result)
	case <-s.wake:
		// The next step sends the new frame.
	case <-s.ctx.Done():
	}
	return nil
}

func (p *sendLoop) next(c carrier) []byte {
	s := p.s
	s.mu.Lock()
	defer s.mu.Unlock()
	s.congested = !c.HasRoom()
	s.awaitsAck = p.carried > 0
	switch {
	case s.ctx.Err() != nil:
		return nil
	case p.carried < len(p.frames):
		// Resend the frames of an earlier carrier before any new ones.
		if s.congested {
			return nil
		}
		s.set.framesResent.Add(1)
	case !p.addFrameLocked(c):
		return nil
	}
	frame := &p.frames[p.carried]
	p.carried++
	s.awaitsAck = true
	s.set.framesSent.Add(1)

	// Every frame, including a resent one, carries the latest credit for the other direction.
	chunk := frame.chunk
	frame.at = time.Now()
	s.encode(chunk.Buf[:0], wirefmt.StreamFrame{
		Offset: chunk.Offset, Sum: chunk.Sum, Fin: chunk.Fin, Window: frame.window, Credit: s.in.TakeWindowUpdate(),
	})
	return chunk.Buf
}

// The caller holds s.mu.
func (p *sendLoop) addFrameLocked(c carrier) bool {
	s := p.s
	s.out.Batch = c.BatchSize()
	var frame sentFrame
	switch {
	case !s.congested && s.out.Due():
		frame.chunk = s.out.Next()
		if frame.chunk.Size() > 0 {
			s.noteDataLocked(outward)
			frame.window = s.fitWindowsLocked(c)
		}
	case s.updateIsDueLocked() && (!s.congested || c.InFlight() > 1):
		// A window update bypasses the carrier's window, because the peer may be blocked until it arrives. The
		// exception is a carrier that can hold only one frame.
		s.update = flow.NewEmptyChunk()
		frame.chunk = s.update
		frame.window, frame.chunk.Offset = s.releaseWindowsLocked()
	default:
		return false
	}
	s.checkDue = false
	p.frames = append(p.frames, frame)
	return true
}

func (p *sendLoop) receive(c carrier) error {
	reply, err := c.Receive()
	if err != nil {
		return err
	}
	ack, err := wirefmt.ParseStreamAck(reply)
	if err != nil {
		return &Error{Outcome: Unknown, Err: err}
	}
	s, frame := p.s, p.frames[0]
	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.applyAckLocked(ack) {
		return nil
	}
	if ack.State != wirefmt.StreamTaken {
		return errFrameRejected
	}
	p.frames[0] = sentFrame{}
	p.frames = p.frames[1:]
	p.carried--
	p.backoff.Reset()
	s.windows.noteAnswer(time.Since(frame.at))
	if frame.chunk == s.update {
		s.update = nil
	} else {
		s.out.Arrived(frame.chunk)
	}
	s.congested = true // avoids a needless wakeup; the next method recomputes the field
	s.advanceLocked()
	return nil
}

// recover closes the carrier after the error err, and backs off. All unacknowledged frames are resent on the next
// carrier.
func (p *sendLoop) recover(err error) {
	s := p.s
	p.route.dropCarrier()
	p.carried = 0
	fatal := s.fatalError(err)

	s.mu.Lock()
	s.awaitsAck, s.carrierFailed = false, true
	if fatal != nil {
		s.endLocked(fatal)
	}
	s.congested = false
	s.advanceLocked() // signal again, because the frame that caused the last wakeup may still be unsent
	s.mu.Unlock()
	p.backoff.Sleep(s.ctx)
}

// sendReset notifies the peer if this side has aborted the Stream. It retries for up to Config.StreamTimeout.
func (p *sendLoop) sendReset() {
	s, m := p.s, p.s.set.m
	s.mu.Lock()
	reset := s.reset
	s.mu.Unlock()
	if reset.Reset == wirefmt.StreamResetNone {
		// The stream finished normally, was reset by the peer, or lost its peer.
		return
	}
	frame := s.encode(nil, wirefmt.StreamFrame{Reset: reset.Reset, Text: reset.Text})
	ctx, cancel := context.WithTimeout(m.ctx, m.cfg.StreamTimeout)
	defer cancel()
	for backoff := streamBackoff; ; {
		p.route.dropCarrier() // on a new carrier, the reset is not queued behind data
		err := p.route.open(ctx)
		if err == nil {
			s.set.framesSent.Add(1)
			err = p.route.deliver(ctx, frame)
		}
		if err == nil || s.fatalError(err) != nil || !backoff.Sleep(ctx) {
			return
		}
	}
}

// encode appends f to dst as a frame of s. It cannot fail, because the topic has been validated.
func (s *Stream) encode(dst []byte, f wirefmt.StreamFrame) []byte {
	f.ID, f.Opener, f.ToInstance = s.id, s.opener, s.instance
	dst, _ = f.Append(dst)
	return dst
}

func (s *Stream) receive(f *wirefmt.StreamFrame, owned bool) wirefmt.StreamAck {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.applyAckLocked(wirefmt.StreamAck{Credit: f.Credit, Reset: f.Reset, Text: f.Text}) {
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
	case state == wirefmt.StreamTaken && f.Data != nil && !s.in.Stopped:
		// The peer resent a frame because it did not receive the acknowledgment.
		s.set.count(func(n *StreamStats) { n.FramesAgain++ })
	}
	ack := wirefmt.StreamAck{State: state, Credit: s.in.AckCredit()}
	s.advanceLocked() // must follow AckCredit, which may make a window update unnecessary
	return ack
}

// applyAckLocked applies the state and credit that the peer reported, and reports whether the Stream is still open.
// The caller holds mu.
func (s *Stream) applyAckLocked(ack wirefmt.StreamAck) bool {
	s.lastHeard, s.carrierFailed = time.Now(), false
	switch {
	case ack.State == wirefmt.StreamUnknown:
		// The peer has restarted, or has abandoned the stream.
		s.endLocked(ErrStreamLost)
	case ack.Reset != wirefmt.StreamResetNone:
		s.endLocked(resetError(s.node, s.topic, ack.Reset, ack.Text))
	default:
		if err := s.out.ApplyCredit(ack.Credit); err != nil {
			s.damagedLocked(err)
		}
	}
	s.progress.Notify()
	return s.ctx.Err() == nil
}

// finalAckLocked returns the acknowledgment for frames that arrive after the Stream has ended. The caller holds mu.
func (s *Stream) finalAckLocked() wirefmt.StreamAck {
	switch {
	case s.failure() == nil:
		// The stream finished normally, and the peer may still need the final credit.
		return wirefmt.StreamAck{Credit: s.in.Credit()}
	case s.reset.Reset != wirefmt.StreamResetNone:
		// This side aborted the stream, and the reset may not have arrived.
		return s.reset
	}
	return wirefmt.StreamAck{State: wirefmt.StreamUnknown}
}

// fatalError returns the error with which the Stream must end after a frame failed with err, or nil if a retry may
// help.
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

func rejectsFrames(failure *Error, node string) bool {
	return failure.Outcome == HandlerFailed || isAuthFailure(failure, node) ||
		errors.Is(failure, ErrNoListener) || errors.Is(failure, ErrNotUnderstood) ||
		errors.As(failure, new(*codec.LimitError)) ||
		errors.As(failure, new(*scan.FormatError)) ||
		errors.As(failure, new(*wirefmt.VersionError))
}
