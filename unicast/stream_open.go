package unicast

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"time"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/unicast/internal/flow"
)

// Stream opens a stream to the StreamHandler of topic at node. It returns when that handler has
// started. ctx bounds only the opening. A Messenger without a Handler cannot open streams, since
// the peer could not reach it.
//
// Its errors are those of [Messenger.Send]. [ErrBusy] means that either node is at Config.MaxStreams
// or Config.StreamBytes. Like Send, Stream waits up to Config.RestartWait for a node that restarts.
func (m *Messenger) Stream(ctx context.Context, node, topic string) (*Stream, error) {
	s, failure := m.streams.open(ctx, node, topic, m.cfg.RestartWait)
	if failure != nil {
		m.streams.count(func(n *StreamStats) { n.NotOpened++ })
		failure.Op, failure.Node = "stream", cmp.Or(failure.Node, node)
		return nil, failure
	}
	return s, nil
}

var errSendsOnly = errors.New("a mailbox without a handler has no streams")

func (x *streams) open(ctx context.Context, node, topic string, restartWait time.Duration) (*Stream, *Error) {
	m := x.m
	if err := userTopic(topic); err != nil {
		return nil, notDelivered("", err)
	}
	g := m.enterCall()
	if g == nil {
		return nil, notDelivered("", ErrClosed)
	}
	defer g.Leave()
	switch {
	case m.handler == nil:
		return nil, notDelivered("", errSendsOnly)
	case ctx.Err() != nil:
		return nil, notDelivered("", await.Cause(ctx))
	}
	if _, ok := ctx.Deadline(); !ok {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, m.cfg.Timeout)
		defer cancel()
	}
	if codec.IsGroup(node) {
		return m.groups.openStream(ctx, node, topic)
	}
	mayBeOpen := false // at an earlier instance of the node
	for begun, pause := time.Now(), streamBackoff; ; {
		s, failure, restarted := x.openAtInstance(ctx, node, topic)
		if failure == nil {
			x.count(func(n *StreamStats) { n.Opened++ })
			return s, nil
		}
		var until time.Time // when the node's return is no longer expected
		if _, err := x.instanceOf(node); err != nil {
			until = m.expectedUntil(node, err, restartWait)
		} else if errors.Is(failure, ErrClosing) || s == nil {
			until = begun.Add(restartWait)
		}
		again := restarted || failure.Outcome == NotDelivered && time.Now().Before(until)
		if mayBeOpen = mayBeOpen || failure.Outcome != NotDelivered; mayBeOpen {
			failure.Outcome = Unknown
		}
		if !again || m.ctx.Err() != nil || !pause.Sleep(ctx) {
			return nil, failure
		}
	}
}

// openAtInstance opens a Stream at the present instance of node. s is nil if there is none.
func (x *streams) openAtInstance(ctx context.Context, node, topic string) (s *Stream, failure *Error, restarted bool) {
	instance, err := x.instanceOf(node)
	if err != nil {
		return nil, notDelivered("", err), false
	}
	id := codec.NewID(x.m.instance, 0)
	rand.Read(id[8:])
	s = &Stream{streamKey: streamKey{node, id, true}, instance: instance, topic: topic, headers: codec.HeadersFrom(ctx), owner: trusted}
	if err := x.add(s, true); err != nil {
		return s, notDelivered("", err), false
	}
	fetch := s.late && node != x.m.name
	ack, failure := s.sendOpen(ctx, fetch)
	restarted = failure != nil && s.peerRestarted()
	s.mu.Lock()
	defer s.mu.Unlock()
	switch {
	case failure != nil && (restarted || failure.Outcome == NotDelivered):
		s.end(failure.Err)
	case failure != nil:
		s.abort(failure.Err, codec.StreamResetProgram, "cancelled while opening")
	case ack.State == codec.StreamUnknown && s.ctx.Err() == nil:
		s.end(ErrStreamLost)
		return s, notDelivered("", ErrWrongNode), true
	case !s.begin(ack):
		failure = &Error{Outcome: Unknown, Err: s.failure()}
	case fetch:
		s.hold(s.fetchFrames)
	}
	return s, failure, restarted
}

// sendOpen sends the open frame until it is answered or no retry can help.
func (s *Stream) sendOpen(ctx context.Context, fetch bool) (codec.StreamAck, *Error) {
	if fetch {
		if level, failure := s.set.m.pool.Protocol(ctx, s.node); failure != nil {
			return codec.StreamAck{}, notDelivered(failure.URL, failure.Err)
		} else if level < 2 {
			return codec.StreamAck{}, notDelivered("", fmt.Errorf("%w, and the peer's release cannot serve a stream then", ErrClosed))
		}
	}
	frame := s.encode(nil, codec.StreamFrame{Open: true, Fetch: fetch, Text: s.topic, Credit: codec.StreamCredit{Limit: uint64(s.in.Window)}})
	for pause, mayBeOpen := streamBackoff, false; ; {
		ack, failure := s.exchange(ctx, frame, s.headers, streamTry)
		if failure == nil && ack.State == codec.StreamUnknown && mayBeOpen { // it has ended there meanwhile
			failure = &Error{Outcome: Unknown, Err: ErrStreamLost}
		}
		if failure == nil {
			return ack, nil
		}
		final := s.fatalError(failure) != nil || errors.Is(failure, ErrBusy) || errors.Is(failure, ErrForbidden) || failure.URL == ""
		if mayBeOpen = mayBeOpen || failure.Outcome != NotDelivered; mayBeOpen {
			failure.Outcome = Unknown
		}
		if final || !pause.Sleep(ctx) {
			return ack, failure
		}
	}
}

// begin applies the peer's first credit, and reports whether the Stream is open. It rejects a window
// so small that frames would be mostly overhead. The caller holds mu.
func (s *Stream) begin(first codec.StreamAck) bool {
	most := min(s.out.Window/4, flow.MaxFrame, s.set.m.cfg.MaxMessage)
	s.out.Frame = max(1, int(min((first.Credit.Limit-first.Credit.Consumed)/4, uint64(most))))
	if s.applyAck(first) && s.out.Frame < min(most, minStreamFrame) {
		s.damaged(errSmallWindow)
	}
	return s.ctx.Err() == nil && s.set.m.crew.Start(s.watch)
}
