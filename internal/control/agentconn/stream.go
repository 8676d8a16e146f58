package agentconn

import (
	"context"
	"time"

	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/control/frame"
)

// Stream is a listener, subscription, list or watch in a [SharedSession]. It buffers the agent's frames until they are
// consumed. One goroutine may call Next, and any may call the other methods.
type Stream struct {
	session *SharedSession
	ref     frame.Ref
	wake    chan struct{}

	// Guarded by SharedSession.mu.
	arrived    []frame.FromAgent
	isAttached bool
	isCaughtUp bool // the consumer has handled all frames
	onMessage  func(*frame.FromAgent)
	isDone     bool // the last frame has arrived, or the stream is closed

	// Only Next uses these.
	batch []frame.FromAgent
	next  int // index in batch
}

// openStream sends request. It reports false if the session has reached its limit of streams.
func (s *SharedSession) openStream(request *frame.FromClient) (*Stream, bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.streams) >= frame.MaxAttachments {
		return nil, false
	}
	s.lastRef++
	stream := &Stream{session: s, ref: frame.NumberRef(s.lastRef), wake: make(chan struct{}, 1)}
	if s.streams != nil { // otherwise Next reports that the session is closed
		s.streams[s.lastRef] = stream
		stream.Send(request)
	}
	return stream, true
}

// Send queues a frame with the stream's ref. It returns no error, because Next reports a closed session.
func (s *Stream) Send(f *frame.FromClient) { s.SendAlone(f, false) }

// SendAlone is like Send, and quicker if isAlone says that no other frame is likely to follow soon.
func (s *Stream) SendAlone(f *frame.FromClient, isAlone bool) {
	f.Ref = s.ref
	s.session.conn.sendAlone(f, isAlone)
}

// OnMessage makes message frames bypass Next whenever Next is waiting, which keeps their order and saves waking its
// goroutine. The session's reader then calls handle, which must neither block nor keep the frame. It may call Send.
func (s *Stream) OnMessage(handle func(*frame.FromAgent)) {
	s.session.mu.Lock()
	defer s.session.mu.Unlock()
	s.onMessage = handle
}

// AwaitCapacity waits until a large answer can be sent without building up a backlog, or until ctx is done. Answers
// have no flow control window, so the replies of many handlers would otherwise all be buffered together, and delay
// every later frame. Callers are admitted one at a time, and each must call done after sending its answer.
func (s *Stream) AwaitCapacity(ctx context.Context) (done func()) {
	select {
	case s.session.answerLock <- struct{}{}:
		s.session.conn.awaitCapacity(ctx, api.MaxMessage)
		return func() { <-s.session.answerLock }
	case <-ctx.Done():
		return func() {}
	}
}

func (s *Stream) receiveLocked(f *frame.FromAgent) (isLast bool) {
	s.isAttached = s.isAttached || f.Type == frame.TypeAttached
	isLast = f.Type == frame.TypeEnd || f.Type == frame.TypeFault && !s.isAttached
	switch {
	case s.isDone:
	case s.isCaughtUp && s.onMessage != nil && f.Type == frame.TypeMessage:
		s.onMessage(f)
	default:
		s.arrived, s.isDone, s.isCaughtUp = append(s.arrived, *f), isLast, false
		await.Signal(s.wake)
	}
	return isLast
}

// IsReady reports whether Next has a frame without waiting. Only the goroutine that calls Next may call it.
func (s *Stream) IsReady() bool {
	if s.next < len(s.batch) {
		return true
	}
	const keptFrames = 256 // larger buffers are not reused
	clear(s.batch)
	spare := s.batch[:0]
	if cap(spare) > keptFrames {
		spare = nil
	}
	s.session.mu.Lock()
	defer s.session.mu.Unlock()
	s.batch, s.next, s.arrived = s.arrived, 0, spare
	s.isCaughtUp = len(s.batch) == 0
	return !s.isCaughtUp
}

// Next returns the next frame. The frame is valid until the next call of Next or IsReady, but the caller may keep its
// contents. The caller must stop after an end frame, and after a fault that precedes the attached frame.
//
// Next fails with an *api.Fault if the session closes, if ctx is done, or if timeout is positive and expires.
func (s *Stream) Next(ctx context.Context, timeout time.Duration) (*frame.FromAgent, error) {
	var expired <-chan time.Time
	for {
		hasEnded := s.session.HasEnded() // check this first, because frames can arrive until the session closes
		if s.IsReady() {
			s.next++
			return &s.batch[s.next-1], nil
		}
		if hasEnded {
			return nil, s.session.streamFault()
		}
		if timeout > 0 && expired == nil {
			expired = time.After(timeout)
		}
		select {
		case <-s.wake:
		case <-s.session.ended:
		case <-ctx.Done():
			return nil, s.session.client.unreachable(ctx, ctx.Err(), "")
		case <-expired:
			return nil, s.session.client.Frozen("")
		}
	}
}

// Close cancels the stream at the agent unless it has finished, and discards any further frames.
func (s *Stream) Close() {
	s.session.mu.Lock()
	defer s.session.mu.Unlock()
	if !s.isDone {
		s.Send(&frame.FromClient{Type: frame.TypeCancel})
	}
	s.arrived, s.isDone = nil, true
}
