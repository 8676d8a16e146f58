package unicast

import (
	"cmp"
	"context"
	"io"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
	"github.com/parley-mesh/parley/unicast/internal/flow"
)

// Stream is a bidirectional channel to a handler on another node. Each direction carries any number of
// messages, or a body of any size, in order, without gaps and exactly once. A stream survives broken
// connections. [Messenger.Stream] opens one, and a [StreamHandler] receives the other end.
//
// Streams have flow control. Each side has a buffer (window) for each direction, and sending blocks while the
// buffers are full. They grow when the link requires it; see Config.StreamWindow. Every frame carries a
// running CRC-32C of its direction, and data that fails the check is never returned.
//
// CloseWrite closes the sending direction. Recv returns io.EOF after the peer has called CloseWrite or its
// handler has returned nil. Close aborts an unfinished stream.
//
// A stream fails with [ErrStreamLost] if its peer restarts, or is listed as failed and its host refuses
// connections. It fails with [ErrStreamTimeout] if it makes no progress for Config.StreamTimeout; a link that
// is merely slow does not cause this. Every error except io.EOF is a [*StreamError].
//
// [Messenger.Shutdown] waits for active streams and aborts idle ones. A stream is idle if both directions are open, all
// data has been read, and no data has been transferred for a second. On the accepting side, the handler must also be
// blocked in a read. If the most recent data came from the side that opened the stream, a response may be pending, so
// Config.Timeout applies instead of one second.
//
// All methods are safe for concurrent use. Messages are never interleaved, and each is delivered to exactly
// one receiving goroutine.
type Stream struct {
	streamKey
	set      *streams
	instance uint64 // the peer's instance ID
	topic    string
	headers  codec.Headers
	owner    netip.Prefix // the opener's address if it is unauthenticated, for per-address limits; otherwise the constant trusted
	late     bool         // the stream was opened during Shutdown
	poll     *pollCarrier // nil on the side that opened the stream
	peer     *streamPeer  // nil once the stream no longer counts toward the peer's limit; guarded by set.mu

	// predecessor is the instance ID that the opener had before it restarted, while the member list still lists that ID.
	// Otherwise, it is 0.
	predecessor atomic.Uint64

	ctx      context.Context // canceled when the stream ends; the cause is its error, or errStreamOver
	cancel   context.CancelCauseFunc
	sendLock chan struct{} // a semaphore that serializes Send
	wake     chan struct{} // signals the send loop that there is a frame to send
	removed  chan struct{} // closed when the stream is removed from set

	mu       sync.Mutex
	out      flow.Out
	in       flow.In
	windows  streamWindows
	claim    *await.Claim      // extra memory for the message being received; nil if none is needed
	progress await.Notifier    // notified when out changes
	arrived  await.Notifier    // notified when in changes
	reset    wirefmt.StreamAck // the reset sent by this side; zero if this side has not aborted the stream
	handling bool
	holders  int    // goroutines that keep the stream in set; see holdLocked
	caller   string // for an accepted stream, the sp.Inbound.Peer of the opener's latest connection
	group    string // the group through which the stream was opened, or ""

	// These fields hold the state of the send loop, the goroutine that sends the stream's frames. It sends them over a
	// carrier, which is usually a Pipeline.
	sendLoopStarted bool
	update          *flow.Chunk // the frame without data that is in flight, or nil
	checkDue        bool        // a frame must be sent, even without data, to obtain an acknowledgment
	congested       bool        // the carrier's window is full, so new data need not wake the send loop
	awaitsAck       bool        // the carrier has frames in flight
	carrierFailed   bool        // a carrier has failed since lastHeard

	lastHeard     time.Time // when the last frame or acknowledgment arrived
	dataAt        time.Time // when data was last transferred, or else when the stream was opened
	dataDirection direction
	readers       int // goroutines that are waiting for data
}

// A streamKey identifies one end of a stream. It includes the peer's name, so that another node that has seen the ID
// cannot hijack the stream.
type streamKey struct {
	node   string // the peer
	id     codec.ID
	opener bool // this end opened the stream
}

// Node returns the peer's name.
func (s *Stream) Node() string { return s.node }

// Topic returns the topic that the stream was opened with.
func (s *Stream) Topic() string { return s.topic }

// Headers returns the headers that the stream was opened with; see [WithHeaders].
func (s *Stream) Headers() codec.Headers { return s.headers }

// Send buffers a message of up to Config.MaxMessage bytes. If the buffer is full, it blocks until there is
// space or ctx is done. The message is delivered unless the stream fails. msg is not used after Send returns.
//
// On error, nothing was sent. The cause is a *codec.LimitError, the context's error, the error that the stream
// failed with, or [ErrStreamClosed] if CloseWrite or Close was called or the peer has stopped reading.
func (s *Stream) Send(ctx context.Context, msg []byte) error {
	if limit := s.set.m.cfg.MaxMessage; len(msg) > limit {
		return s.failed("send", &codec.LimitError{What: "message", Size: len(msg), Limit: limit})
	}
	select {
	case s.sendLock <- struct{}{}:
	default: // a select on ctx is as slow as sending a small message, so it is tried second
		select {
		case s.sendLock <- struct{}{}:
		case <-ctx.Done():
			return s.failed("send", await.Cause(ctx))
		}
	}
	defer func() { <-s.sendLock }()
	return s.await(ctx, "send", &s.progress, func() (bool, error) {
		switch {
		case s.ctx.Err() != nil || s.out.Fin:
			return false, cmp.Or(s.failure(), ErrStreamClosed)
		case s.out.Credit.Stopped:
			return false, errNotRead
		case ctx.Err() != nil || !s.out.Fits(len(msg)):
			return false, nil // await returns the error of ctx
		}
		s.out.Write(msg)
		s.advanceLocked()
		s.set.messagesSent.Add(1)
		s.set.bytesSent.Add(uint64(len(msg)))
		return true, nil
	})
}

// await calls try with s.mu held, and again whenever notifier fires, until try reports that it is done or returns an
// error. try must do one or the other once the stream has ended.
func (s *Stream) await(ctx context.Context, op string, notifier *await.Notifier, try func() (done bool, err error)) error {
	reads := notifier == &s.arrived
	s.mu.Lock()
	done, err := try()
	for !done && err == nil {
		changed := notifier.Next()
		var granted <-chan struct{}
		if reads {
			s.readers++
			if s.claim != nil && !s.in.Reserved {
				// A large message is waiting for memory, and no further data may arrive until the memory is granted.
				granted = s.claim.Granted
			}
		}
		s.mu.Unlock()
		select {
		case <-changed:
		case <-granted:
		case <-s.ctx.Done():
		case <-ctx.Done():
			err = await.Cause(ctx)
		}
		s.mu.Lock()
		if reads {
			s.readers--
		}
		if err == nil {
			done, err = try()
		}
	}
	s.mu.Unlock()
	if done || err == io.EOF {
		return err
	}
	return s.failed(op, err)
}

// Recv returns the next message, or io.EOF after the last one. It blocks until a message arrives or ctx is
// done. The message is never nil, and the caller owns it.
//
// Other errors wrap the context's error, [ErrStreamClosed] after Close, or the error that the stream failed with. A
// stream fails with [ErrBusy] if a large message arrives too slowly while other streams need the memory reserved for
// it. The time limit is Config.StreamTimeout, extended by another StreamTimeout for each 64 KiB received.
func (s *Stream) Recv(ctx context.Context) (msg []byte, err error) {
	err = s.read(ctx, true, func() (_ bool, err error) {
		msg, err = s.in.Recv()
		return msg != nil, err
	})
	if err == nil {
		s.set.messagesReceived.Add(1)
		s.set.bytesReceived.Add(uint64(len(msg)))
	}
	return msg, err
}

// read calls the function from, with s.mu held, until it reports data or fails. whole means that the function returns
// only complete messages.
func (s *Stream) read(ctx context.Context, whole bool, from func() (bool, error)) error {
	return s.await(ctx, "receive", &s.arrived, func() (bool, error) {
		if s.failure() != nil || s.in.Stopped {
			return false, cmp.Or(s.failure(), ErrStreamClosed)
		}
		s.in.Reserved = s.claim.IsGranted()
		ok, err := from()
		if err != nil && err != io.EOF {
			return false, s.damagedLocked(err)
		}
		s.claimMemoryLocked(whole)
		s.advanceLocked()
		return ok, err
	})
}

func (s *Stream) claimMemoryLocked(whole bool) {
	lacks := s.in.ExtraNeeded()
	switch {
	case whole && s.claim == nil && lacks > 0:
		// The message is too large to be assembled within the window.
		s.claim = s.set.messageMemory.Claim(lacks)
	case s.claim != nil && lacks == 0 && !s.in.Reserved:
		// The message was read or dropped, or turned out to fit in the window.
		s.set.messageMemory.ReleaseClaim(s.claim)
		s.claim = nil
	}
}

// CloseWrite closes the sending direction and waits for the peer. It returns nil once the peer has read
// everything.
//
// If ctx is done first, delivery continues, and CloseWrite may be called again. It also returns an error if
// the stream fails, and [ErrStreamClosed] if the peer stopped reading early.
func (s *Stream) CloseWrite(ctx context.Context) error {
	return s.await(ctx, "close", &s.progress, func() (bool, error) {
		s.out.End()
		s.advanceLocked()
		switch {
		case s.out.Consumed():
			return true, nil
		case s.out.Finished():
			return false, cmp.Or(s.failure(), errNotRead)
		}
		return false, s.failure()
	})
}

// Close closes the stream without blocking. After CloseWrite, data that was sent is still delivered, and only
// incoming data is discarded. Otherwise, Close aborts the stream as Reset does.
//
// Close always returns nil and is safe to call more than once. It is optional once both directions have
// finished.
func (s *Stream) Close() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.out.Fin || s.out.Credit.Stopped {
		// Everything that the peer still wants has been sent, so there is no need to abort.
		s.finishLocked()
	} else {
		s.abortLocked(ErrStreamClosed, wirefmt.StreamResetProgram, "closed before the end of the stream")
	}
	return nil
}

// Reset aborts both directions and discards unread data. The peer gets [ErrStreamReset] with the reason,
// truncated to 4 KiB.
func (s *Stream) Reset(reason string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.abortLocked(ErrStreamClosed, wirefmt.StreamResetProgram, reason)
}

func (s *Stream) finishLocked() {
	s.out.End()
	if !s.in.AllRead() {
		s.stopReadingLocked()
	}
	s.advanceLocked()
}

func (s *Stream) stopReadingLocked() {
	s.in.Stop()
	s.claimMemoryLocked(false)
	s.arrived.Notify()
}

// Acked returns how many messages and body bytes the peer is known to have read.
// The bytes include those of a partly read message.
func (s *Stream) Acked() (messages, bytes uint64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.out.Credit.Messages, s.out.Credit.Bytes
}

func (s *Stream) failure() error {
	if s.ctx.Err() == nil || context.Cause(s.ctx) == errStreamOver {
		return nil
	}
	return context.Cause(s.ctx)
}

func (s *Stream) failed(op string, err error) error {
	e := &StreamError{Op: op, Node: s.node, Topic: s.topic, Err: err}
	e.Messages, e.Bytes = s.Acked()
	return e
}

// Writer returns an io.Writer that sends to the peer's Reader, using ctx for every write. It splits the data
// into messages at arbitrary boundaries, and returns the errors of [Stream.Send].
func (s *Stream) Writer(ctx context.Context) io.Writer { return &streamWriter{s, ctx} }

// Reader returns an io.Reader of the concatenated message bodies, using ctx for every read. It includes the
// remainder of a message whose Recv was canceled, and returns the errors of [Stream.Recv].
func (s *Stream) Reader(ctx context.Context) io.Reader { return &streamReader{s, ctx} }

type streamWriter struct {
	s   *Stream
	ctx context.Context
}

func (w *streamWriter) Write(p []byte) (n int, err error) {
	for piece := range slices.Chunk(p, w.s.out.Frame) { // Frame does not change once the stream is open
		if err := w.s.Send(w.ctx, piece); err != nil {
			return n, err
		}
		n += len(piece)
	}
	return n, nil
}

type streamReader struct {
	s   *Stream
	ctx context.Context
}

func (r *streamReader) Read(p []byte) (n int, err error) {
	if len(p) == 0 {
		return 0, nil
	}
	err = r.s.read(r.ctx, false, func() (_ bool, err error) {
		n, err = r.s.in.Read(p)
		return n > 0, err
	})
	r.s.set.bytesReceived.Add(uint64(n))
	return n, err
}
