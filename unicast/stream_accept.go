package unicast

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"runtime/debug"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/places"
	"github.com/parley-mesh/parley/sp"
)

// StreamHandler handles the streams that peers open. A Messenger passes streams to its Handler if
// that is also a StreamHandler, as a [Mux] is.
//
// HandleStream runs in a goroutine for each stream. ctx ends when the stream fails or the Messenger closes.
//
// After a nil return the peer receives everything sent, then io.EOF. Unread data is dropped, and the
// peer is told. An error or a panic aborts both directions: the peer gets a [*RemoteError] with
// the text and any [Failure].
type StreamHandler interface {
	HandleStream(ctx context.Context, s *Stream) error
}

// StreamHandlerFunc adapts a function to a StreamHandler.
type StreamHandlerFunc func(ctx context.Context, s *Stream) error

// HandleStream calls f.
func (f StreamHandlerFunc) HandleStream(ctx context.Context, s *Stream) error { return f(ctx, s) }

// findStream returns the handler for streams on topic, or an error that matches ErrNoListener.
func findStream(h any, topic string) (StreamHandler, error) {
	switch x := h.(type) {
	case *Mux:
		next := x.streams.find(topic)
		if next == nil {
			return nil, x.streams.noRoute(topic)
		}
		next, err := findStream(next, topic)
		if err == nil && x.streams.middleware.Load() != nil {
			next = x
		}
		return next, err
	case StreamHandler:
		return x, nil
	case wrapper:
		return findStream(x.Unwrap(), topic)
	}
	return nil, noListener(topic)
}

// receive answers a frame; in is nil for one of this node itself. Frames pass until the Messenger is closed.
func (x *streams) receive(env *codec.Envelope, in *sp.Inbound) (status codec.Status, text string, body []byte) {
	m := x.m
	x.count(func(n *StreamStats) { n.FramesReceived++ })
	f, err := codec.ParseStreamFrame(env.Body)
	if err == nil && env.Kind != codec.KindRequest {
		err = fmt.Errorf("a %v is not accepted on %s", env.Kind, streamTopic)
	}
	key := streamKey{env.From, f.ID, !f.Opener}
	switch {
	case !m.isReceiver(env):
		return codec.StatusWrongNode, "it is " + m.name, nil
	case err != nil:
		x.count(func(n *StreamStats) { n.FramesRefused++ })
		m.quiet.Warn("stream frame rejected", slog.String("peer", env.From), slog.Any("err", err))
		return codec.StatusMalformed, err.Error(), nil
	case m.ctx.Err() != nil:
		return codec.StatusClosing, "", nil
	case f.Open && f.ToInstance == m.instance:
		var first *codec.StreamAck
		if first, status, err = x.accept(key, &f, env.Headers, in); err != nil {
			x.count(func(n *StreamStats) { n.Refused++ })
			if status == codec.StatusForbidden {
				m.NoteForbidden(env.From, "stream", f.Text)
				m.quiet.Warn("stream rejected by the policy", slog.String("peer", env.From), slog.String("topic", f.Text))
			}
			return status, err.Error() + m.topicHint(err, "stream", in), nil
		}
		if first != nil {
			body, _ = first.Append(nil)
			return codec.StatusOK, "", body
		}
	}
	s, ack := x.find(key)
	switch {
	case f.Fetch && !f.Open:
		return s.serveFetch(&f, in)
	case f.ToInstance != m.instance || s == nil && ack == nil:
		x.count(func(n *StreamStats) { n.FramesUnknown++ })
		ack = &codec.StreamAck{State: codec.StreamUnknown}
	case s != nil:
		owned := in == nil || len(f.Data) >= takeFrom
		if owned {
			f.Data = taken(in, f.Data)
		}
		ack = new(s.receive(&f, owned))
	}
	body, _ = ack.Append(nil) // this node's own state is valid
	return codec.StatusOK, "", body
}

// accept makes the Stream that an open frame asks for and starts its handler, unless a copy of the
// frame has done so. An error comes with the status that rejects the frame.
//
// If it starts the handler, it returns the acknowledgement. A later one could be StreamUnknown, since the
// Stream may fail at once, and the opener would report NOT DELIVERED.
func (x *streams) accept(key streamKey, f *codec.StreamFrame, headers codec.Headers, in *sp.Inbound) (*codec.StreamAck, codec.Status, error) {
	h, err := findStream(x.m.handler, f.Text)
	x.accepting.Lock()
	defer x.accepting.Unlock()
	switch s, last := x.find(key); {
	case s != nil || last != nil:
		return nil, codec.StatusOK, nil
	case err != nil || reservedTopic(f.Text):
		return nil, codec.StatusNoHandler, cmp.Or(err, noListener(f.Text))
	case in != nil && !x.m.allows(in.Peer, "stream", f.Text):
		return nil, codec.StatusForbidden, ErrForbidden
	case f.ID.Instance() == 0:
		return nil, codec.StatusMalformed, errors.New("the stream's id names no instance")
	}
	s := &Stream{streamKey: key, instance: f.ID.Instance(), topic: f.Text, headers: headers, owner: trusted, handling: true}
	if in != nil && in.Peer == "" {
		s.owner = places.Owner(in.Remote) // all that other nodes pass on have one together
	}
	if f.Fetch {
		s.pickup, s.slots = &pickup{parcels: make(chan parcel)}, make(chan struct{}, 1)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if err := x.add(s, in == nil); err == ErrClosed {
		return nil, codec.StatusClosing, err
	} else if err != nil {
		return nil, codec.StatusBusy, err
	}
	if s.begin(codec.StreamAck{Credit: f.Credit}) {
		x.count(func(n *StreamStats) { n.Accepted++ })
		s.hold(func() { s.handle(h) })
	}
	if s.holders > 0 {
		return &codec.StreamAck{Credit: s.in.Credit()}, codec.StatusOK, nil
	}
	return nil, codec.StatusOK, nil
}

// receive applies a frame of this Stream and returns its acknowledgement.
func (s *Stream) receive(f *codec.StreamFrame, owned bool) codec.StreamAck {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.applyAck(codec.StreamAck{Credit: f.Credit, Reset: f.Reset, Text: f.Text}) {
		return s.finalAck()
	}
	state, err := s.in.Accept(f, owned)
	switch {
	case err != nil:
		s.damaged(err)
		return s.finalAck()
	case s.in.Fresh:
		s.arrived.Ring()
	case state == codec.StreamTaken && f.Data != nil && !s.in.Stopped:
		s.set.count(func(n *StreamStats) { n.FramesAgain++ })
	}
	defer s.advance() // after the acknowledgement has taken the window update
	return codec.StreamAck{State: state, Credit: s.in.AckCredit()}
}

// handle runs the handler, and ends the Stream with its result.
func (s *Stream) handle(h StreamHandler) {
	s.set.m.noteHandler()
	s.set.handling.Add(1)
	defer s.set.handling.Add(-1)
	reset, text := codec.StreamResetPanic, ""
	defer func() {
		if reset == codec.StreamResetPanic {
			text = fmt.Sprint(cmp.Or(recover(), any(endedGoroutine)))
			s.set.m.quiet.Error("stream handler panicked", slog.String("peer", s.node),
				slog.String("topic", s.topic), slog.String("err", text), slog.String("stack", string(debug.Stack())))
		}
		s.mu.Lock()
		defer s.mu.Unlock()
		if s.handling = false; reset == codec.StreamResetNone {
			s.finish()
		} else {
			s.abort(ErrStreamClosed, reset, text)
		}
	}()
	if err := h.HandleStream(s.ctx, s); err != nil {
		reset, text = codec.StreamResetHandler, errorText(err)
	} else {
		reset = codec.StreamResetNone
	}
}
