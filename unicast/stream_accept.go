package unicast

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"runtime/debug"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/net/fairlimit"
	"github.com/parley-mesh/parley/internal/protocol"
	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
	"github.com/parley-mesh/parley/internal/wiring"
	"github.com/parley-mesh/parley/sp"
)

// StreamHandler handles the streams that peers open. A Messenger passes streams to its Handler if the Handler
// also implements StreamHandler, as [Mux] does.
//
// HandleStream runs in a separate goroutine for each stream. Its context is canceled when the stream fails or
// the Messenger is closed.
//
// If HandleStream returns nil, the peer receives everything that was sent, followed by io.EOF. Unread data is
// discarded, and the peer is notified. An error or panic aborts both directions, and the peer gets a
// [*RemoteError] with the error text and any [Failure].
type StreamHandler interface {
	HandleStream(ctx context.Context, s *Stream) error
}

// StreamHandlerFunc adapts a function to a StreamHandler.
type StreamHandlerFunc func(ctx context.Context, s *Stream) error

// HandleStream calls f.
func (f StreamHandlerFunc) HandleStream(ctx context.Context, s *Stream) error { return f(ctx, s) }

func findStream(h any, topic string) (StreamHandler, error) {
	switch x := h.(type) {
	case *Mux:
		next := x.streams.find(topic)
		if next == nil {
			return nil, x.streams.noRoute(topic)
		}
		next, err := findStream(next, topic)
		if err == nil && x.streams.middleware.Load() != nil {
			// Return the Mux itself, so that its middleware runs.
			next = x
		}
		return next, err
	case StreamHandler:
		return x, nil
	case wrapper:
		next, err := findStream(x.Unwrap(), topic)
		if w, ok := x.(wiring.StreamWrapper[StreamHandler]); ok && err == nil {
			next = w.WrapStream(next)
		}
		return next, err
	}
	return nil, noListener(topic)
}

// receive handles a stream frame and returns the reply. in is nil for a frame from this node. Frames are accepted
// during Shutdown, until the Messenger is closed.
func (x *streams) receive(env *wirefmt.Envelope, in *sp.Inbound) (status wirefmt.Status, text string, body []byte) {
	m := x.m
	x.framesReceived.Add(1)
	f, err := wirefmt.ParseStreamFrame(env.Body)
	if err == nil && env.Kind != codec.KindRequest {
		err = fmt.Errorf("a %v is not accepted on %s", env.Kind, protocol.TopicStream)
	}
	key := streamKey{env.From, f.ID, !f.Opener}
	switch {
	case !m.isReceiver(env):
		return wirefmt.StatusWrongNode, "it is " + m.name, nil
	case err != nil:
		x.count(func(n *StreamStats) { n.FramesRefused++ })
		m.quiet.Warn("stream frame rejected", slog.String("peer", env.From), slog.Any("err", err))
		return wirefmt.StatusMalformed, err.Error(), nil
	case m.ctx.Err() != nil:
		return wirefmt.StatusClosing, "", nil
	case f.Open && f.ToInstance == m.instance:
		first, status, err := x.accept(key, &f, env.Headers, in)
		if err != nil {
			x.noteRejection(env.From, f.Text, status)
			return status, err.Error() + m.topicHint(err, "stream", in), nil
		}
		if first != nil {
			return acknowledge(first)
		}
		// A duplicate open frame is answered like any other frame.
	}

	s, final := x.find(key)
	if s != nil && in != nil {
		s.checkCaller(in.Peer)
	}
	switch {
	case f.Fetch && !f.Open:
		return s.serveFetch(&f, in)
	case f.ToInstance != m.instance || s == nil && final == nil:
		// The stream belongs to an earlier instance, was never opened, or ended too long ago.
		x.count(func(n *StreamStats) { n.FramesUnknown++ })
		return acknowledge(&wirefmt.StreamAck{State: wirefmt.StreamUnknown})
	case s == nil:
		return acknowledge(final)
	}
	// A large frame arrives in a separate buffer, which the Stream can keep without copying.
	owned := in == nil || len(f.Data) >= minTakenBody
	if owned {
		f.Data = ownedBody(in, f.Data)
	}
	return acknowledge(new(s.receive(&f, owned)))
}

func acknowledge(ack *wirefmt.StreamAck) (wirefmt.Status, string, []byte) {
	body, _ := ack.Append(nil) // cannot fail for locally generated state
	return wirefmt.StatusOK, "", body
}

func (x *streams) noteRejection(node, topic string, status wirefmt.Status) {
	x.count(func(n *StreamStats) { n.Refused++ })
	if status == wirefmt.StatusForbidden {
		x.m.noteForbidden(node, "stream", topic)
		x.m.quiet.Warn("stream rejected by the policy", slog.String("peer", node), slog.String("topic", topic))
	}
}

// accept creates the Stream for an open frame and starts its handler, unless the frame is a duplicate. On error, it
// also returns the status with which to reject the frame.
//
// If accept starts the handler, it also returns the first acknowledgment. One that was built later could be
// StreamUnknown if the handler failed quickly, and the opener would wrongly report that as NotDelivered.
func (x *streams) accept(key streamKey, f *wirefmt.StreamFrame, headers codec.Headers, in *sp.Inbound) (*wirefmt.StreamAck, wirefmt.Status, error) {
	h, err := findStream(x.m.handler, f.Text)
	x.accepting.Lock()
	defer x.accepting.Unlock()
	switch s, final := x.find(key); {
	case s != nil || final != nil:
		// The opener has retried, and the handler must not start twice.
		return nil, wirefmt.StatusOK, nil
	case err != nil || protocol.IsReserved(f.Text):
		return nil, wirefmt.StatusNoHandler, cmp.Or(err, noListener(f.Text))
	case in != nil && !x.m.allows(in.Peer, "stream", f.Text):
		return nil, wirefmt.StatusForbidden, ErrForbidden
	case f.ID.Instance() == 0:
		return nil, wirefmt.StatusMalformed, errors.New("the stream ID does not identify an instance")
	}
	s := &Stream{
		streamKey: key, instance: f.ID.Instance(), topic: f.Text, headers: headers,
		owner: trusted, poll: newPollCarrier(f.Fetch), handling: true,
	}
	authenticated := in != nil && in.Peer != ""
	if authenticated {
		s.caller = in.Peer
	} else if in != nil {
		s.owner = fairlimit.Owner(in.Remote) // all relayed streams share one owner
	}
	// A restarted node can open a stream before gossip announces its new instance.
	if listed, _ := x.m.listedInstance(key.node); listed != s.instance {
		s.predecessor.Store(listed)
	}
	x.evictStaleStreams(key.node, s.instance, authenticated)

	s.mu.Lock()
	defer s.mu.Unlock()
	switch err := x.add(s, in == nil); {
	case err == ErrClosed:
		return nil, wirefmt.StatusClosing, err
	case err != nil:
		return nil, wirefmt.StatusBusy, err
	}
	if !s.beginLocked(wirefmt.StreamAck{Credit: f.Credit}) || !s.holdLocked(func() { s.handle(h) }) {
		return nil, wirefmt.StatusOK, nil // the Stream's final acknowledgment reports the reason
	}
	x.count(func(n *StreamStats) { n.Accepted++ })
	return &wirefmt.StreamAck{Credit: s.in.Credit()}, wirefmt.StatusOK, nil
}

func (s *Stream) handle(h StreamHandler) {
	s.set.m.noteHandler()
	s.set.handling.Add(1)
	defer s.set.handling.Add(-1)
	reset, text := wirefmt.StreamResetPanic, "" // used if the handler does not return
	defer func() {
		if reset == wirefmt.StreamResetPanic {
			text = fmt.Sprint(cmp.Or(recover(), any(goexitText)))
			s.set.m.quiet.Error("stream handler panicked", slog.String("peer", s.node),
				slog.String("topic", s.topic), slog.String("err", text), slog.String("stack", string(debug.Stack())))
		}
		s.mu.Lock()
		defer s.mu.Unlock()
		s.handling = false
		if reset == wirefmt.StreamResetNone {
			s.finishLocked()
		} else {
			s.abortLocked(ErrStreamClosed, reset, text)
		}
	}()
	if err := h.HandleStream(s.ctx, s); err != nil {
		reset, text = wirefmt.StreamResetHandler, errorText(err)
	} else {
		reset = wirefmt.StreamResetNone
	}
}

// The checks below abort a stream if the policy or the certificates change so that it could no longer be opened.

// checkCaller aborts an accepted stream if its opener is no longer authorized. caller is the sp.Inbound.Peer of the
// opener's connection.
func (s *Stream) checkCaller(caller string) {
	id := s.set.m.cfg.identity
	if id == nil || s.opener || caller == "" {
		return
	}
	p, err := friend.Of(id).Known(caller)
	if err == nil && !id.Allows(p, "stream", s.topic) {
		err = ErrForbidden
	}
	s.mu.Lock()
	s.caller = caller // a renewed certificate may have different tags
	s.mu.Unlock()
	if err != nil {
		s.forbid(err)
	}
}

// checkPolicy rechecks the authorization of a stream without waiting for a frame to arrive. For a stream opened
// through a group, it also checks that the peer may still be a member.
func (s *Stream) checkPolicy() {
	m := s.set.m
	s.mu.Lock()
	caller, group := s.caller, s.group
	s.mu.Unlock()
	s.checkCaller(caller)
	if group != "" && !m.dir.MayEnter(s.node, group) {
		if _, err := m.dir.Lookup(s.node, ServiceRep); err == nil { // a node that is not listed cannot be checked
			s.forbid(withText(ErrForbidden, s.node+" may not enter "+group))
		}
	}
}

func (s *Stream) noteGroup(group string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.group = group
}

func (s *Stream) forbid(cause error) {
	s.mu.Lock()
	open := s.ctx.Err() == nil
	s.abortLocked(cause, wirefmt.StreamResetProgram, cause.Error())
	s.mu.Unlock()
	if open {
		s.set.m.quiet.Warn("aborted a stream that is no longer allowed", "peer", s.node, "topic", s.topic, "err", cause)
	}
}
