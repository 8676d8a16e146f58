package stream

import (
	"cmp"
	"context"
	"errors"
	"net"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/parley-mesh/parley/internal/net/nonblock"
	"github.com/parley-mesh/parley/sp/internal/queue"
	"github.com/parley-mesh/parley/sp/internal/wire"
)

// Urgency selects how a message leaves an idle Writer.
type Urgency int

const (
	// Immediate: the caller writes it. For a lone request.
	Immediate Urgency = iota
	// Coalesced: the caller lets other goroutines run first, which may add theirs, and
	// writes it all. For the first of several requests.
	Coalesced
	// Streaming: a goroutine writes it, while the caller adds more; but at once after a
	// pause. For a stream.
	Streaming
	// Background: a goroutine writes it, while the caller serves other connections.
	Background
	// Deferred: the caller will Flush.
	Deferred
)

// streamGap is the idle time after which a stream's next message counts as a lone one.
const streamGap = 100 * time.Microsecond

// lastLone is when the process last wrote a lone message, counted from epoch. Without it a sender
// to many peers would never batch: writing to the others makes each stream pause.
var (
	lastLone atomic.Int64
	epoch    = time.Now()
)

// Writer sends a connection's messages in order, each once. It keeps the messages that were not wholly
// written when the connection ends. It is safe for concurrent use.
//
// One goroutine at a time writes (busy). That is the caller that found the Writer idle, which never
// waits for the socket, or the Writer's own goroutine. Messages queued during a system call leave
// together in the next.
//
// Offsets count from the connection's first byte. A message is written when written has reached its
// end.
type Writer struct {
	conn      net.Conn
	raw       syscall.RawConn // nil: only the blocking conn.Write
	sealer    *sealer         // nil: without TLS
	onError   func(error)     // called with the socket's first error
	stats     *Counters
	sink      func(uintptr) bool // write what the socket takes now
	drainer   func(uintptr) bool // write all
	goFlush   func()
	OnWritten func(n int) // called without mu after n bytes were written

	// Collecting defers Immediate and Together messages. The goroutine that sets it must Flush.
	Collecting atomic.Bool

	mu           sync.Mutex
	segments     []segment // not wholly written, as far as messages go
	partial      int       // bytes of them that are
	accepted     uint64    // end of the stream
	written      uint64    // the offset that the kernel has accepted
	frames       int       // in segments, finished ones included
	busy         bool
	inCall       bool // a system call uses memory of segments
	returned     sync.Cond
	tail         *Chunk // being filled
	tailUsed     int
	tailWarm     int   // see warmTailLocked
	tailLast     int64 // segment that uses the tail last, counted as popped is; -1: none
	popped       int64 // segments, ever
	callErr      error // of a system call
	err          error
	isShut       bool                // nothing more is accepted
	claims       queue.Queue[int]    // for room
	reserved     int                 // bytes of room granted and not yet used
	rejectedSize int                 // bytes for which there was no room; 0: there was
	OnCapacity   func()              // nil, or called under mu when a rejected offer would fit
	waits        queue.Queue[uint64] // for written, in order
	idleSince    time.Duration       // when the queue of a writer that streams was last empty
	noPauseUntil time.Time           // see gather; only the goroutine that writes uses it
	streams      bool                // a Streaming message was sent
	stallWatch
	queueLimit
	vector [nonblock.MaxVector][]byte
	wg     sync.WaitGroup

	offered, offeredBytes uint64 // see Offered
}

// NewWriter returns a writer that queues up to limit bytes. raw may be nil.
func NewWriter(conn net.Conn, raw syscall.RawConn, limit int, stall time.Duration, stats *Counters, ended func(error)) *Writer {
	w := &Writer{conn: conn, raw: raw, queueLimit: queueLimit{limit: limit, allowed: limit}, stallWatch: stallWatch{stall: stall, step: StallStep}, stats: stats, onError: ended, OnWritten: func(int) {}}
	if c, ok := conn.(*tlsConn); ok {
		w.sealer = newSealer(c, raw)
	}
	w.returned.L = &w.mu
	w.sink = func(fd uintptr) bool { w.write(fd); return true }
	w.drainer = w.writeAll
	w.goFlush = w.flusher
	return w
}

// Send hands over one message: the parts, one after the other, which are the caller's
// again when it returns. It waits for room until ctx ends, or deadline when that is not
// zero; nil means that the message is in the stream and at is where it ends.
func (w *Writer) Send(ctx context.Context, deadline time.Time, u Urgency, head []byte, parts ...[]byte) (at uint64, err error) {
	at, lent, err := w.Lend(ctx, deadline, u, head, parts...)
	if lent {
		w.Reclaim(at, lendTimeout)
	}
	return at, err
}

// Lend is Send, but if it reports lent, the parts are in use until Reclaim.
func (w *Writer) Lend(ctx context.Context, deadline time.Time, u Urgency, head []byte, parts ...[]byte) (at uint64, lent bool, err error) {
	size := wire.LengthSize + len(head) + SizeOf(parts)
	w.mu.Lock()
	if len(w.claims) > 0 || !w.fitsLocked(size) {
		if err := w.waitForSpaceLocked(ctx, deadline, size); err != nil {
			w.mu.Unlock()
			return 0, false, err
		}
	}
	if w.err != nil || w.isShut {
		err := cmp.Or(w.err, ErrClosing)
		w.wakeLocked() // room that was granted to it
		w.mu.Unlock()
		return 0, false, err
	}
	lent = w.addLocked(size, head, parts, false)
	at = w.accepted
	if lent && u > Coalesced {
		u = Immediate // the caller waits for it
	}
	if !w.busy && (u > Coalesced || !w.Collecting.Load()) {
		w.beginLocked(u)
	}
	w.mu.Unlock()
	return at, lent, nil
}

// Offer is Send without waiting, and reports whether there was room. Large parts are not copied and
// must never change. An error means that the Writer has ended or is shut.
func (w *Writer) Offer(u Urgency, head []byte, parts ...[]byte) (ok bool, err error) {
	at, err := w.OfferAt(u, head, parts...)
	return at != 0, err
}

// OfferAt is Offer, and at is where the message ends in the stream; 0: there was no room.
func (w *Writer) OfferAt(u Urgency, head []byte, parts ...[]byte) (at uint64, err error) {
	size := wire.LengthSize + len(head) + SizeOf(parts)
	w.mu.Lock()
	defer w.mu.Unlock()
	switch {
	case w.err != nil || w.isShut:
		return 0, cmp.Or(w.err, ErrClosing)
	case len(w.claims) > 0 || !w.fitsLocked(size):
		if w.rejectedSize == 0 || size < w.rejectedSize {
			w.rejectedSize = size
		}
		return 0, nil
	}
	w.addLocked(size, head, parts, true)
	at = w.accepted
	if !w.busy {
		w.beginLocked(u)
	}
	return at, nil
}

// TryLend is Lend of a Deferred message, if that needs no waiting. at is 0 if nothing was queued.
func (w *Writer) TryLend(id, head, body []byte) (at uint64, lent bool) {
	size := wire.LengthSize + len(id) + len(head) + len(body)
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.err != nil || w.isShut || len(w.claims) > 0 || !w.fitsLocked(size) {
		return 0, false
	}
	lent = w.addCallLocked(size, id, head, body, false)
	return w.accepted, lent
}

// OfferCopy is Offer of a Deferred message whose parts are the caller's again when it returns.
func (w *Writer) OfferCopy(id, head, body []byte) (ok bool, err error) {
	size := wire.LengthSize + len(id) + len(head) + len(body)
	w.mu.Lock()
	defer w.mu.Unlock()
	switch {
	case w.err != nil || w.isShut:
		return false, cmp.Or(w.err, ErrClosing)
	case len(w.claims) > 0 || !w.fitsLocked(size):
		return false, nil
	case len(body) > InPlace:
		body = slices.Clone(body)
	}
	w.addCallLocked(size, id, head, body, true)
	return true, nil
}

// addCallLocked is add for a request or reply. Its head is always copied, so it may be on the caller's stack.
func (w *Writer) addCallLocked(size int, id, head, body []byte, constant bool) (lent bool) {
	var memory [256]byte
	return w.addLocked(size, append(append(memory[:0], id...), head...), [][]byte{body}, constant)
}

// Restore queues another Writer's unsent messages as Deferred. They exceed the limit by one message at
// most.
func (w *Writer) Restore(messages [][]byte) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, m := range messages {
		w.addLocked(wire.LengthSize+len(m), nil, [][]byte{m}, true)
	}
}

func (w *Writer) queuedLocked() int { return int(w.accepted - w.written) }

// Offsets returns how far the stream is written, and where it ends.
func (w *Writer) Offsets() (written, end uint64) {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.written, w.accepted
}

// beginLocked starts writing on an idle Writer. The caller holds mu.
func (w *Writer) beginLocked(u Urgency) {
	if u == Deferred {
		return
	}
	w.busy = true
	// Each record of TLS costs, so it is worth a wait to have more messages in it.
	// A Flush has its batch complete, and another goroutine would only delay it.
	several := w.sealer != nil && (u == Coalesced || u != Immediate && w.frames > 1)
	if w.raw == nil || u == Background || several {
		w.spawnLocked()
		return
	}
	switch u {
	case Streaming:
		w.streams = true
		if now := time.Since(epoch); now-w.idleSince < streamGap || now-time.Duration(lastLone.Load()) < streamGap/10 {
			w.spawnLocked()
			return
		}
		defer func() { lastLone.Store(int64(w.idleSince)) }()
	case Coalesced:
		w.mu.Unlock()
		runtime.Gosched()
		w.mu.Lock()
	}
	w.writeSomeLocked()
}

// writeSomeLocked writes without blocking and spawns a goroutine for the remainder. The caller holds mu and
// has set busy.
func (w *Writer) writeSomeLocked() {
	w.mu.Unlock()
	var err error
	if w.sealer != nil {
		err = w.writeSealed(false)
	} else {
		err = w.raw.Write(w.sink)
	}
	w.mu.Lock()
	w.failLocked(err)
	if w.err == nil && w.hasMoreLocked() {
		w.spawnLocked()
		return
	}
	w.becomeIdleLocked()
}

// hasMoreLocked reports whether there is anything to write. The caller holds mu.
func (w *Writer) hasMoreLocked() bool {
	return len(w.segments) > 0 || w.sealer != nil && !w.sealer.isIdle()
}

// Flush writes the deferred messages.
func (w *Writer) Flush() {
	w.mu.Lock()
	w.beginIfIdleLocked(Immediate)
	w.mu.Unlock()
}

func (w *Writer) beginIfIdleLocked(u Urgency) {
	if !w.busy && len(w.segments) > 0 && w.err == nil {
		w.beginLocked(u)
	}
}

// becomeIdleLocked ends the writing. The caller holds mu.
func (w *Writer) becomeIdleLocked() {
	w.busy = false
	if w.streams { // the clock costs as much as all of this
		w.idleSince = time.Since(epoch)
	}
	w.endStallLocked()
	if len(w.segments) == 0 && w.tail != nil {
		PutChunk(w.tail)
		w.tail = nil
	}
	if len(w.segments) == 0 && cap(w.segments) > 64 {
		w.segments = nil
	}
}

// failLocked ends the Writer if there is an error, calling onError before it wakes the waiters. It must not
// run inside a RawConn callback, which closing waits for. The caller holds mu and has set busy.
func (w *Writer) failLocked(err error) {
	if err = cmp.Or(err, w.callErr); err == nil || w.err != nil {
		return
	}
	w.callErr = err
	w.mu.Unlock()
	w.onError(err)
	w.mu.Lock()
	w.err = cmp.Or(w.err, err)
	w.wakeLocked()
}

// Close ends the Writer without writing the queue. The caller then closes the connection and calls
// Wait.
func (w *Writer) Close(err error) {
	w.mu.Lock()
	if w.err == nil {
		w.err = err
		w.wakeLocked()
	}
	w.mu.Unlock()
}

// Wait waits for the goroutine of a closed Writer.
func (w *Writer) Wait() { w.wg.Wait() }

// ErrClosing is the error of Send after Shut.
var ErrClosing = errors.New("the connection is closing")

// StopAccepting rejects further messages. Queued ones are still written.
func (w *Writer) StopAccepting() {
	w.mu.Lock()
	w.isShut = true
	w.mu.Unlock()
}
