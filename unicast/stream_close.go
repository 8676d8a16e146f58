package unicast

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"time"

	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
)

// endLocked ends the Stream with cause, unless it has already ended. A failure discards all buffered data.
func (s *Stream) endLocked(cause error) {
	if s.ctx.Err() != nil {
		return
	}
	s.cancel(cause)
	// After a graceful close, reads must still return io.EOF.
	if cause != errStreamOver {
		s.stopReadingLocked()
		s.out.Chunks = nil
	}
	s.set.count(func(n *StreamStats) { *n.endedBy(cause)++ })
	s.releaseLocked()
}

// holdLocked runs f in a goroutine, and keeps the Stream in its table until f returns. It returns false if the Stream
// has ended or the Messenger is closed. The caller holds mu.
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

// The caller holds mu.
func (s *Stream) releaseLocked() {
	if s.ctx.Err() != nil && s.holders == 0 {
		s.set.removeLocked(s)
	}
}

// abortLocked is like endLocked, but also sends a reset to the peer.
func (s *Stream) abortLocked(cause error, reset wirefmt.StreamReset, text string) {
	if s.ctx.Err() != nil {
		return
	}
	s.reset = wirefmt.StreamAck{State: wirefmt.StreamEnded, Reset: reset, Text: text}
	// The send loop sends the reset, but is not running yet if the stream failed to open. The accepting side sends the
	// reset in its acknowledgment instead.
	if s.opener {
		s.startSendLoopLocked()
	}
	s.endLocked(cause)
}

// damagedLocked aborts the Stream because of a protocol violation by the peer, and returns the resulting error. The
// caller holds mu.
func (s *Stream) damagedLocked(err error) error {
	err = fmt.Errorf("%w: %w", ErrStreamDamaged, err)
	s.abortLocked(err, wirefmt.StreamResetProtocol, err.Error())
	return err
}

const (
	idleAfter = time.Second           // time without data after which a stream is idle, plus four round trips
	idlePoll  = 50 * time.Millisecond // how often Shutdown checks for idle streams
	abortTime = time.Second           // time that Shutdown reserves for sending resets and for handlers to return
)

type direction uint8

const (
	noData direction = iota
	inward
	outward
)

func (s *Stream) noteDataLocked(d direction) { s.dataAt, s.dataDirection = time.Now(), d }

// drain waits for streams to finish until shortly before the deadline of ctx, aborting those that become idle. It then
// aborts the rest and returns their number. If late is set, it drains the streams opened during Shutdown, and otherwise
// those opened earlier.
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
			s.abortLocked(ErrClosed, wirefmt.StreamResetClosing, "")
		}
		s.mu.Unlock()
	}
	resets, cancel := context.WithTimeout(ctx, resetTime)
	defer cancel()
	// A stream is removed once its handler has returned and its reset has been delivered or abandoned.
	for _, s := range open {
		select {
		case <-s.removed:
		case <-resets.Done():
		case <-x.m.ctx.Done():
		}
	}
	return aborted
}

// endIfIdle aborts the Stream if it is idle, such as one that is kept in a connection pool, and reports whether it
// did.
func (s *Stream) endIfIdle() bool {
	m := s.set.m
	quietFor := idleAfter + 4*m.pool.RoundTrip(s.node)
	s.mu.Lock()
	defer s.mu.Unlock()

	// If the opener sent the most recent data, the handler may be preparing a response, so wait longer.
	if s.opener && s.dataDirection == outward || !s.opener && s.dataDirection == inward {
		quietFor = max(quietFor, m.cfg.Timeout)
	}
	switch {
	case !s.sendLoopStarted || s.ctx.Err() != nil || time.Since(s.dataAt) < quietFor:
		return false
	case !s.opener && s.readers == 0:
		return false // the handler is busy
	case s.out.Fin || s.out.Kept > 0 || !s.in.BetweenMessages():
		return false
	case !s.out.CaughtUp():
		// A reset would discard data that the peer has not read. Request an acknowledgment to learn how much it has
		// read.
		s.checkDue = true
		s.advanceLocked()
		return false
	}
	s.abortLocked(ErrClosed, wirefmt.StreamResetClosing, "")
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

// errSlowMessage aborts a Stream whose large message holds memory for too long while other streams are waiting for
// it.
var errSlowMessage = fmt.Errorf("%w: a message did not arrive in time, and other streams are waiting for its memory", ErrBusy)

var errStreamOver = errors.New("the stream has finished")

func resetError(node, topic string, reset wirefmt.StreamReset, text string) error {
	switch reset {
	case wirefmt.StreamResetHandler:
		return handlerError(node, topic, text)
	case wirefmt.StreamResetPanic:
		return &RemoteError{Node: node, Topic: topic, Text: text, Panic: true}
	case wirefmt.StreamResetProtocol:
		return withText(ErrStreamDamaged, text)
	case wirefmt.StreamResetClosing:
		return ErrClosing
	}
	return withText(ErrStreamReset, text)
}

var errSmallWindow = errors.New("the stream's window is too small")
