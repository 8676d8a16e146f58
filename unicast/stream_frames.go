package unicast

import (
	"context"
	"errors"
	"time"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/unicast/internal/flow"
)

const (
	streamTopic = "$stream"

	// minStreamFrame is the smallest frame size that a peer's window may impose. A waiting frame takes
	// about 150 bytes beside its data.
	minStreamFrame = 256

	streamTry = 5 * time.Second // for the answer to a frame, at first; then it is sent again
)

// streamBackoff spaces the attempts for one frame. Each user has a copy.
var streamBackoff = await.Backoff{Min: 10 * time.Millisecond, Max: time.Second}

// advance follows each change of the Stream's state. It starts the frames that are due, and ends
// a Stream whose directions are both over. The caller holds mu.
func (s *Stream) advance() {
	for c := s.nextFrame(); c != nil; c = s.nextFrame() {
		frame := c
		s.set.m.crew.Start(func() { s.carry(frame) })
	}
	if !s.handling && s.update == nil && len(s.out.Flying) == 0 && s.out.Over() && s.in.Over() {
		s.end(errStreamOver)
	}
}

// nextFrame returns a frame that is due, or nil. The caller holds mu.
func (s *Stream) nextFrame() *flow.Chunk {
	if s.ctx.Err() != nil {
		return nil
	}
	if s.update == nil && (s.checkDue || s.in.NeedsWindowUpdate()) {
		s.update, s.checkDue = &flow.Chunk{Buf: make([]byte, codec.StreamOverhead)}, false
		return s.update
	}
	return s.out.Next(flow.MaxFlying, flow.SmallFlying)
}

// carry delivers c, and then further frames while any is due.
func (s *Stream) carry(c *flow.Chunk) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for c != nil && s.deliver(c) {
		if c == s.update {
			s.update = nil
		} else {
			s.out.Arrived(c)
		}
		s.progress.Ring()
		c = s.nextFrame()
		s.advance()
	}
}

// deliver sends c until the peer has accepted it. It returns false if the Stream ends first.
// The caller holds mu, which is unlocked meanwhile.
func (s *Stream) deliver(c *flow.Chunk) bool {
	timeout := s.set.frameTimeout()
	for pause := streamBackoff; s.ctx.Err() == nil; {
		if c.Size() > 0 && !c.Fin && c.Offset+uint64(c.Size()) <= s.out.Credit.Consumed {
			return true // only the acknowledgement was lost
		}
		s.encode(c.Buf[:0], codec.StreamFrame{Offset: c.Offset, Sum: c.Sum, Fin: c.Fin, Credit: s.in.TakeWindowUpdate()})
		s.mu.Unlock()
		ack, failure := s.exchange(s.ctx, c.Buf, codec.Headers{}, timeout)
		if failure != nil && errors.Is(failure, context.DeadlineExceeded) {
			timeout = min(2*timeout, s.set.m.cfg.StreamTimeout) // it may be slow, rather than gone
		}
		fatal := s.fatalError(failure)
		if fatal == nil && (failure != nil || ack.State == codec.StreamFull) && pause.Sleep(s.ctx) {
			s.set.count(func(n *StreamStats) { n.FramesResent++ })
		}
		s.mu.Lock()
		if fatal != nil {
			s.end(fatal)
		} else if failure == nil && s.applyAck(ack) && ack.State == codec.StreamTaken {
			return true
		}
	}
	return false
}

// encode appends f as a frame of s. Its topic has been checked, so that cannot fail.
func (s *Stream) encode(dst []byte, f codec.StreamFrame) []byte {
	f.ID, f.Opener, f.ToInstance = s.id, s.opener, s.instance
	dst, _ = f.Append(dst)
	return dst
}

// applyAck applies the peer's state, and reports whether the Stream goes on. The caller holds mu.
func (s *Stream) applyAck(ack codec.StreamAck) bool {
	s.heard = time.Now()
	if ack.State == codec.StreamUnknown {
		s.end(ErrStreamLost)
	} else if ack.Reset != codec.StreamResetNone {
		s.end(resetError(s.node, s.topic, ack.Reset, ack.Text))
	} else if err := s.out.Learn(ack.Credit); err != nil {
		s.damaged(err)
	}
	s.progress.Ring()
	return s.ctx.Err() == nil
}

// fatalError returns the error with which failure ends the Stream, or nil if a retry may help.
func (s *Stream) fatalError(failure *Error) error {
	switch {
	case failure == nil:
	case errors.Is(failure, ErrClosed):
		return ErrClosed
	case errors.Is(failure, ErrClosing):
		return ErrClosing // it has closed all its streams
	case isDistrust(failure, s.node), errors.Is(failure, ErrNoListener), errors.Is(failure, ErrNotUnderstood), failure.Outcome == Handled,
		errors.As(failure, new(*codec.LimitError)), errors.As(failure, new(*codec.FormatError)), errors.As(failure, new(*codec.VersionError)):
		return failure
	case s.peerRestarted():
		return ErrStreamLost
	}
	return nil
}

func (s *Stream) peerRestarted() bool {
	instance, err := s.set.instanceOf(s.node)
	return err == nil && instance != s.instance
}

// exchange sends one frame once and returns its acknowledgement. It ends after timeout, since the
// connection may be dead unnoticed.
func (s *Stream) exchange(ctx context.Context, frame []byte, headers codec.Headers, timeout time.Duration) (ack codec.StreamAck, _ *Error) {
	s.set.count(func(n *StreamStats) { n.FramesSent++ })
	select {
	case s.slots <- struct{}{}:
		defer func() { <-s.slots }()
	case <-ctx.Done():
		return ack, notDelivered("", await.Cause(ctx))
	}
	reply, failure := s.request(ctx, frame, headers, timeout)
	if failure != nil {
		return ack, failure
	}
	ack, err := codec.ParseStreamAck(reply)
	if err != nil {
		return ack, &Error{Outcome: Unknown, Err: err}
	}
	return ack, nil
}

// request is one attempt to bring frame to the peer. It returns the reply.
func (s *Stream) request(ctx context.Context, frame []byte, headers codec.Headers, timeout time.Duration) ([]byte, *Error) {
	x, m := s.set, s.set.m
	env := codec.Envelope{Kind: codec.KindRequest, From: m.name, To: s.node, Topic: streamTopic, Body: frame, Headers: headers}
	if s.node == m.name {
		env.Body = copied(frame)
		status, text, reply := x.receive(&env, nil)
		return outcome(&env, &codec.Reply{Status: status, Text: text, Body: reply})
	}
	if _, bounded := ctx.Deadline(); bounded || s.pickup != nil {
		var cancel func()
		ctx, cancel = context.WithTimeout(ctx, timeout)
		defer cancel()
	}
	if s.pickup != nil {
		return s.pickup.offer(ctx, frame)
	}
	c := m.begin(ctx)
	defer m.end(c)
	c.lazy.Until = time.Now().Add(timeout) // for any other ctx, without a timer
	// The receiver keeps no account of frames, so the ids of messages are not for them.
	env.ID = codec.NewID(m.instance, x.frames.Add(1))
	c.retry = retry{addressed: true, instance: s.instance}
	reply, failure, _ := m.attempt(c, &env)
	return reply, failure
}
