package unicast

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"time"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/await"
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

const (
	idleAfter = time.Second           // without data, and four round trips
	idlePoll  = 50 * time.Millisecond // how often Shutdown looks for idle streams
	abortTime = time.Second           // is kept for the resets, and for the handlers to return
)

// direction is the way that data has gone.
type direction uint8

const (
	noData direction = iota
	inward
	outward
)

// noteDataLocked records that data moves. The caller holds mu.
func (s *Stream) noteDataLocked(d direction) { s.dataAt, s.dataDirection = time.Now(), d }

// drain gives the late Streams, or the others, nearly all of ctx's time to end. It ends the idle ones meanwhile.
// Then it aborts the rest and returns their number.
func (x *streams) drain(ctx context.Context, late bool) (aborted int) {
	open := slices.DeleteFunc(x.all(), func(s *Stream) bool { return s.late != late })
	working, cancel := await.Reserve(ctx, abortTime, 0.25)
	defer cancel()
	busy := slices.Clone(open)
	for len(busy) > 0 && working.Err() == nil && x.m.ctx.Err() == nil {
		select {
		case <-busy[0].removed:
			busy = busy[1:]
		case <-time.After(idlePoll):
			busy = slices.DeleteFunc(busy, (*Stream).endIfIdle)
		case <-working.Done():
		}
	}

	resetTime := streamBackoff.Max
	for _, s := range open {
		resetTime = x.m.pool.TimeFor(s.node, 2, resetTime)
		s.mu.Lock()
		if s.ctx.Err() == nil {
			aborted++
			s.abortLocked(ErrClosed, codec.StreamResetClosing, "")
		}
		s.mu.Unlock()
	}
	resets, cancel := context.WithTimeout(ctx, resetTime)
	defer cancel()
	// A stream is removed when its reset is delivered or given up, and its handler has returned.
	for _, s := range open {
		select {
		case <-s.removed:
		case <-resets.Done():
		case <-x.m.ctx.Done():
		}
	}
	return aborted
}

// endIfIdle aborts a Stream on which no work is under way, as a pool of connections keeps them.
func (s *Stream) endIfIdle() bool {
	m := s.set.m
	quietFor := idleAfter + 4*m.RoundTrip(s.node)
	s.mu.Lock()
	defer s.mu.Unlock()

	// The opener asks and the handler answers. If the opener's data was the last, the answer may be in the making.
	if s.opener && s.dataDirection == outward || !s.opener && s.dataDirection == inward {
		quietFor = max(quietFor, m.cfg.Timeout)
	}
	switch {
	case !s.pumping || s.ctx.Err() != nil || time.Since(s.dataAt) < quietFor:
		// The stream is still opening, has ended, or was in use just now.
		return false
	case !s.opener && s.readers == 0:
		return false // the handler is at work
	case s.out.Fin || s.out.Kept > 0 || !s.in.BetweenMessages():
		// A direction is closing, or has data on its way.
		return false
	case !s.out.CaughtUp():
		// A reset would drop what the peer has not read. Its answer to a check says how far it is.
		s.checkDue = true
		s.advanceLocked()
		return false
	}
	s.abortLocked(ErrClosed, codec.StreamResetClosing, "")
	return true
}

// StreamError is the error type returned by the methods of a [Stream]. It also reports how much of the sent
// data the peer is known to have read. The rest may or may not have arrived.
type StreamError struct {
	Op       string // send, receive or close
	Node     string // the peer
	Topic    string // the stream's topic
	Messages uint64 // whole messages that the peer has read
	Bytes    uint64 // body bytes that the peer has read
	Err      error  // the cause: a sentinel error of this package, *RemoteError, *codec.LimitError or a context error
}

func (e *StreamError) Error() string {
	return fmt.Sprintf("unicast: stream %s with %s: %s: %v (%d bytes in %d messages acknowledged)",
		strconv.Quote(e.Topic), e.Node, e.Op, e.Err, e.Bytes, e.Messages)
}

// Unwrap returns the cause.
func (e *StreamError) Unwrap() error { return e.Err }

// Causes of a [StreamError], to test for with errors.Is. A handler error is reported as a *RemoteError. When a
// Messenger shuts down, its own side of a stream gets ErrClosed and the peer gets ErrClosing.
var (
	ErrStreamLost    = errors.New("the peer does not know the stream") // the peer is gone, has restarted, or has already closed the stream
	ErrStreamTimeout = errors.New("the peer did not respond")          // no progress for Config.StreamTimeout
	ErrStreamClosed  = errors.New("stream closed")                     // closed by this side, or the peer has stopped reading
	ErrStreamReset   = errors.New("the peer aborted the stream")       // the peer called Reset, or Close too early; the error text includes the reason
	ErrStreamDamaged = errors.New("the stream is damaged")             // wrong checksum, or a protocol violation
)

var errNotRead = fmt.Errorf("%w: the peer has stopped reading", ErrStreamClosed)

// errSlowMessage ends a Stream whose large message keeps memory from other streams for too long.
var errSlowMessage = fmt.Errorf("%w: a message did not arrive in time, and other streams are waiting for its memory", ErrBusy)

// errStreamOver ends the context of a Stream that has come to its end.
var errStreamOver = errors.New("the stream has finished")

// resetError returns the failure of a Stream that its peer has reset.
func resetError(node, topic string, reset codec.StreamReset, text string) error {
	switch reset {
	case codec.StreamResetHandler:
		return handlerError(node, topic, text)
	case codec.StreamResetPanic:
		return &RemoteError{Node: node, Topic: topic, Text: text, Panic: true}
	case codec.StreamResetProtocol:
		return withText(ErrStreamDamaged, text)
	case codec.StreamResetClosing:
		return ErrClosing
	}
	return withText(ErrStreamReset, text)
}

var errSmallWindow = errors.New("the stream's window is too small")
