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

// Urgency selects how a message is written if the Writer is idle.
type Urgency int

const (
	// Immediate makes the caller write the message. It is meant for a single request.
	Immediate Urgency = iota
	// Coalesced makes the caller yield first, so that other goroutines can add their messages, and then write them
	// all. It is meant for the first of several requests.
	Coalesced
	// Streaming has a separate goroutine write the message while the caller adds more. After an idle period, the
	// caller writes it immediately instead.
	Streaming
	// Background has a separate goroutine write the message while the caller serves other connections.
	Background
	// Deferred only queues the message. The caller must call Flush.
	Deferred
)

// streamGap is the idle time after which the next Streaming message is written immediately.
const streamGap = 100 * time.Microsecond

// lastLone is when any Writer in the process last wrote a Streaming message immediately, relative to epoch. It lets a
// sender with many peers batch its messages, even though each connection looks idle while the others are written.
var (
	lastLone atomic.Int64
	epoch    = time.Now()
)

// A Writer sends a connection's messages in order, each at most once. When the connection closes, it keeps the
// messages that were not completely written. It is safe for concurrent use.
//
// Only one goroutine writes at a time, as indicated by busy. It is either the caller that found the Writer idle,
// which never blocks on the socket, or a goroutine that the Writer starts. Messages that are queued during one system
// call are written together in the next.
//
// Offsets count from the first byte of the connection. A message counts as written when the kernel has accepted its
// last byte.
type Writer struct {
	conn      net.Conn
	raw       syscall.RawConn // if nil, writes use the blocking conn.Write
	sealer    *sealer         // nil without TLS
	onError   func(error)     // called with the socket's first error
	stats     *Counters
	sink      func(uintptr) bool // RawConn callback that writes what the socket accepts immediately
	drainer   func(uintptr) bool // RawConn callback that writes the whole queue
	goFlush   func()
	OnWritten func(n int) // called without mu after n bytes were written

	// Collecting defers Immediate and Coalesced messages. The goroutine that sets it must call Flush.
	Collecting atomic.Bool

	mu           sync.Mutex
	segments     []segment // the queued data; a segment stays until its messages are completely written
	partial      int       // bytes of segments that have been written
	accepted     uint64    // offset of the end of the queued data
	written      uint64    // offset up to which the kernel has accepted the data
	uncertain    uint64    // offset up to which a failed write may have sent the data
	undercounts  bool      // a failed write may have sent more than it reports, as on Windows
	frames       int       // number of messages in segments, including written ones that are not yet removed
	busy         bool
	inCall       bool // a system call is using the memory of segments
	returned     sync.Cond
	tail         *Chunk // the chunk being filled
	tailUsed     int
	tailWarm     int   // bytes of tail that warmTailLocked has prefetched
	tailLast     int64 // absolute index (including popped) of the last segment that uses tail, or -1
	popped       int64 // total number of segments removed
	callErr      error
	err          error
	isShut       bool
	claims       queue.Queue[int]    // senders waiting for queue space
	reserved     int                 // bytes of queue space granted but not yet used
	rejectedSize int                 // size of the smallest offer that was rejected for lack of space, or 0
	OnCapacity   func()              // if not nil, called with mu held when a rejected offer would fit
	waits        queue.Queue[uint64] // goroutines waiting for written to reach an offset, in order
	idleSince    time.Duration       // when the queue last became empty; updated only once Streaming has been used
	noPauseUntil time.Time           // do not pause between writes before this time; used only by the writing goroutine
	streams      bool                // a Streaming message has been sent
	stallWatch
	queueLimit
	vector [nonblock.MaxVector][]byte
	wg     sync.WaitGroup

	offered, offeredBytes uint64
}

// NewWriter returns a writer that queues up to limit bytes. raw may be nil.
func NewWriter(conn net.Conn, raw syscall.RawConn, limit int, stall time.Duration, stats *Counters, ended func(error)) *Writer {
	w := &Writer{conn: conn, raw: raw, limit: limit, allowed: limit, stall: stall, step: StallStep, stats: stats, onError: ended, OnWritten: func(int) {}}
	if c, ok := conn.(*tlsConn); ok {
		w.sealer = newSealer(c, raw)
	}
	w.undercounts = runtime.GOOS == "windows"
	w.returned.L = &w.mu
	w.sink = func(fd uintptr) bool { w.write(fd); return true }
	w.drainer = w.writeAll
	w.goFlush = w.flusher
	return w
}

// Send queues head and parts, concatenated, as one message, and returns the offset of its end. The caller may reuse
// them when Send returns. If the queue is full, Send waits until ctx is done or a nonzero deadline passes.
func (w *Writer) Send(ctx context.Context, deadline time.Time, u Urgency, head []byte, parts ...[]byte) (at uint64, err error) {
	at, lent, err := w.Lend(ctx, deadline, u, head, parts...)
	if lent {
		w.Reclaim(at, lendTimeout)
	}
	return at, err
}

// Lend is like Send, but may reference parts instead of copying them. If lent is true, the caller must call Reclaim
// before reusing parts.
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
		w.wakeLocked() // passes on any space that was granted to this call
		w.mu.Unlock()
		return 0, false, err
	}
	lent = w.addLocked(size, head, parts, false)
	at = w.accepted
	if lent && u > Coalesced {
		u = Immediate // the caller is waiting for the write
	}
	if !w.busy && (u > Coalesced || !w.Collecting.Load()) {
		w.beginLocked(u)
	}
	w.mu.Unlock()
	return at, lent, nil
}

// Offer is a non-blocking Send, and reports whether the message fit. Large parts are not copied, and must never be
// modified. An error means that the Writer is closed or no longer accepts messages.
func (w *Writer) Offer(u Urgency, head []byte, parts ...[]byte) (ok bool, err error) {
	at, err := w.OfferAt(u, head, parts...)
	return at != 0, err
}

// OfferAt is like Offer, but returns the offset of the message's end, or 0 if it did not fit.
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

// TryLend is a non-blocking Lend of a Deferred message. at is 0 if nothing was queued.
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

// OfferCopy is like Offer for a Deferred message, but copies the parts, so the caller may reuse them.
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

// addCallLocked is like addLocked, for a request or reply. It copies id and head, so that they do not escape to the
// heap.
func (w *Writer) addCallLocked(size int, id, head, body []byte, constant bool) (lent bool) {
	var memory [256]byte
	return w.addLocked(size, append(append(memory[:0], id...), head...), [][]byte{body}, constant)
}

// Restore queues another Writer's unsent messages as Deferred, even if they exceed the queue limit.
func (w *Writer) Restore(messages [][]byte) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, m := range messages {
		w.addLocked(wire.LengthSize+len(m), nil, [][]byte{m}, true)
	}
}

func (w *Writer) queuedLocked() int { return int(w.accepted - w.written) }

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
	// Each TLS record has overhead, so let a goroutine collect more messages first. Immediate writes are exempt,
	// because their batch is already complete.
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

func (w *Writer) hasMoreLocked() bool {
	return len(w.segments) > 0 || w.sealer != nil && !w.sealer.isIdle()
}

func (w *Writer) Flush() {
	w.mu.Lock()
	w.beginIfIdleLocked(Immediate)
	w.mu.Unlock()
}

// FlushSoon is like Flush, but first lets other goroutines add their messages.
func (w *Writer) FlushSoon() {
	w.mu.Lock()
	w.beginIfIdleLocked(Coalesced)
	w.mu.Unlock()
}

func (w *Writer) beginIfIdleLocked(u Urgency) {
	if !w.busy && len(w.segments) > 0 && w.err == nil {
		w.beginLocked(u)
	}
}

// becomeIdleLocked clears busy, and releases the buffers of an empty queue. The caller holds mu.
func (w *Writer) becomeIdleLocked() {
	w.busy = false
	if w.streams { // read the clock only when needed, because that doubles the cost of this function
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

// failLocked fails the Writer if there is an error, and calls onError before it wakes the waiters. It must not run
// inside a RawConn callback, because closing the connection would then deadlock. The caller holds mu and has set busy.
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

// Close fails the Writer with err, without writing the queue. The caller must then close the connection and call
// Wait.
func (w *Writer) Close(err error) {
	w.mu.Lock()
	if w.err == nil {
		w.err = err
		w.wakeLocked()
	}
	w.mu.Unlock()
}

func (w *Writer) Wait() { w.wg.Wait() }

var ErrClosing = errors.New("the connection is closing")

// StopAccepting rejects further messages. Queued ones are still written.
func (w *Writer) StopAccepting() {
	w.mu.Lock()
	w.isShut = true
	w.mu.Unlock()
}
