package stream

import (
	"encoding/binary"
	"errors"
	"io"
	"net"
	"os"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/parley-mesh/parley/internal/net/nonblock"
	"github.com/parley-mesh/parley/sp/internal/wire"
)

// A Reader splits a connection's byte stream into messages. Small messages are returned in place, from a pooled
// chunk. A large message gets a separate buffer, which grows only as data arrives, because the announced length
// cannot be trusted.
//
// One goroutine at a time may use a Reader. Interrupt and LastRead are safe from any goroutine.
type Reader struct {
	conn  net.Conn
	raw   syscall.RawConn // if nil, reads use conn.Read
	tls   *tlsConn        // nil without TLS, or if raw is nil
	max   int             // maximum message size in bytes
	stall time.Duration
	step  int // bytes that must arrive within each stall timeout
	stats *Counters

	inPlace     int // the largest message that is returned in chunk
	chunk       *Chunk
	r, w        int // chunk[r:w] holds the unconsumed data
	large       *body
	want        int // size of the large message being read, or 0
	have        int // bytes of that message read so far
	wasLarge    bool
	midway      bool      // part of a message has been read
	since       int       // bytes of the current message received since the stall deadline was set
	due         time.Time // the stall deadline; zero if not set
	hasDeadline bool      // a read deadline is set on the connection
	messages    uint64    // consumed but not yet added to stats
	burst       int       // messages consumed since the last system call
	bytes       uint64
	into        []byte   // destination of the next read; nil for the chunk
	first       [64]byte // receives the first bytes of a blocking read, so that an idle connection holds no chunk
	n           int      // n and err are the result of the last read
	err         error
	tryRead     func(uintptr) bool
	poll        poller
	deadline    sync.Mutex // guards interrupted together with the connection's read deadline
	interrupted atomic.Bool
	begun       time.Time
	lastRead    atomic.Int64 // time of the last read, in nanoseconds after begun
	ReadAt      time.Time    // time of the last read; only for the reading goroutine

	hold       hold
	held       bool          // received data is withheld until the permit is valid; see Hold
	interrupts chan struct{} // interrupts the wait for the permit
}

var ErrInterrupted = errors.New("interrupted")

// NewReader returns a reader of messages up to limit bytes. raw may be nil.
func NewReader(conn net.Conn, raw syscall.RawConn, limit int, stall, poll time.Duration, stats *Counters) *Reader {
	r := &Reader{conn: conn, raw: raw, max: limit, inPlace: InPlace, stall: stall, step: StallStep, stats: stats, begun: time.Now()}
	r.poll.limit = poll
	if c, ok := conn.(*tlsConn); ok {
		r.hold, r.interrupts = c.hold, make(chan struct{}, 1)
		if raw != nil {
			r.tls = c
		}
	}
	r.tryRead = r.readRaw
	return r
}

// Next waits for the next message, which is valid until the following call. If own is true, the message has a
// separate buffer, which the caller can take with Keep.
func (r *Reader) Next() (message []byte, own bool, err error) {
	if r.held {
		if err := r.release(); err != nil {
			return nil, false, err
		}
	}
	if r.want > 0 { // resume a large message after an interrupt
		return r.finishLarge()
	}
	for r.w-r.r < wire.LengthSize {
		r.midway = r.w > r.r
		if err := r.fill(); err != nil {
			return nil, false, r.endError(err)
		}
	}
	size := binary.BigEndian.Uint64(r.chunk[r.r:])
	if size > uint64(r.max) {
		return nil, false, wire.Oversized(size, r.max)
	}
	n := int(size)
	if n > r.inPlace {
		r.r += wire.LengthSize
		r.beginLarge(n)
		return r.finishLarge()
	}
	for r.w-r.r < wire.LengthSize+n {
		r.midway = true
		if err := r.fill(); err != nil {
			return nil, false, r.endError(err)
		}
	}
	message = r.chunk[r.r+wire.LengthSize : r.r+wire.LengthSize+n : r.r+wire.LengthSize+n]
	r.r += wire.LengthSize + n
	r.wasLarge = false
	r.count(n)
	return message, false, nil
}

func (r *Reader) count(n int) {
	r.midway, r.since, r.due = false, 0, time.Time{}
	r.messages++
	r.bytes += uint64(n)
	r.burst++
	if r.w-r.r < wire.LengthSize {
		r.flushCounters()
	}
}

func (r *Reader) flushCounters() {
	if r.messages > 0 {
		r.stats.MessagesIn.Add(r.messages)
		r.stats.BytesIn.Add(r.bytes)
		r.messages, r.bytes = 0, 0
	}
}

// Widen makes Next return messages of up to half a chunk in place, so that one system call can read several of them.
// This benefits callers that never take over a message's buffer.
func (r *Reader) Widen() { r.inPlace = ChunkSize/2 - wire.LengthSize }

// Ready reports whether Next can return without blocking, because a complete small message or an invalid length is
// buffered.
func (r *Reader) Ready() bool {
	if r.held || r.w-r.r < wire.LengthSize {
		return false
	}
	size := binary.BigEndian.Uint64(r.chunk[r.r:])
	return size <= uint64(r.w-r.r-wire.LengthSize) || size > uint64(r.max)
}

// Capacity returns the size of the buffer that Keep would transfer.
func (r *Reader) Capacity() int { return cap(r.large.b) }

// Keep transfers the buffer of the last message to the caller. Next must have returned own == true for that message.
func (r *Reader) Keep() { r.large = nil }

// TakeBuffer is like Keep, but lets the caller return the buffer to the pool.
func (r *Reader) TakeBuffer() (b PooledBuffer) {
	b.large, r.large = r.large, nil
	return b
}

// A PooledBuffer is the buffer of a large message. The zero value holds none.
type PooledBuffer struct{ large *body }

// Release returns the buffer to the pool. Call it at most once.
func (b PooledBuffer) Release() {
	if b.large != nil {
		putBody(b.large)
	}
}

func (r *Reader) beginLarge(n int) {
	if r.large != nil && cap(r.large.b) < n {
		putBody(r.large)
		r.large = nil
	}
	if r.large == nil {
		r.large = getBody(n)
	}
	r.want, r.have = n, copy(r.large.b[:min(n, cap(r.large.b))], r.chunk[r.r:r.w])
	r.r += r.have
	r.midway, r.wasLarge = true, true
}

// readAhead is how many bytes are read beyond the end of a large message, which saves a system call for the next
// length.
const readAhead = 1 << 10

func (r *Reader) finishLarge() (message []byte, own bool, err error) {
	for r.have < r.want {
		if r.have == cap(r.large.b) {
			r.large = growBody(r.large, r.want, r.max)
		}
		r.into = r.large.b[r.have:min(cap(r.large.b), r.want+readAhead)]
		n, err := r.read()
		r.into = nil
		r.have += n
		if err != nil {
			return nil, false, r.endError(err)
		}
	}
	n := r.want
	if r.want = 0; r.have > n {
		r.r, r.w = 0, 0
		r.w = copy(r.target(), r.large.b[n:r.have])
	}
	r.count(n)
	return r.large.b[:n:n], true, nil
}

func (r *Reader) fill() error {
	r.flushCounters()
	switch {
	case r.r == r.w:
		r.r, r.w = 0, 0
	case r.r > ChunkSize/2:
		r.w = copy(r.chunk[:], r.chunk[r.r:r.w])
		r.r = 0
	}
	n, err := r.read()
	r.w += n
	return err
}

func (r *Reader) endError(err error) error {
	r.flushCounters()
	if r.midway && errors.Is(err, io.EOF) {
		return io.ErrUnexpectedEOF
	}
	return err
}

// read waits for data. In the middle of a message, each r.step bytes must arrive within the stall timeout.
func (r *Reader) read() (int, error) {
	if r.hasDeadline { // the old deadline may have expired during a handler
		r.setDeadline(time.Time{})
	}
	if r.raw == nil {
		r.readPlain()
	} else if err := r.raw.Read(r.tryRead); err != nil {
		r.n, r.err = 0, err
	}
	n, err := r.n, r.err
	r.burst = 0
	if n > 0 {
		r.since += n
		if r.since >= r.step || !r.midway {
			r.since, r.due = 0, time.Time{}
		}
		r.ReadAt = time.Now()
		r.lastRead.Store(int64(r.ReadAt.Sub(r.begun)))
	}
	if n > 0 && !r.hold.permit.IsValid() {
		if err := r.release(); err != nil {
			return n, err
		}
	}
	switch {
	case err == nil && n == 0:
		return 0, io.EOF
	case err == io.EOF && n > 0: // happens with TLS 1.2; the next read returns io.EOF again
		return n, nil
	case errors.Is(err, os.ErrDeadlineExceeded) && r.interrupted.Load():
		return n, ErrInterrupted
	}
	return n, err
}

func (r *Reader) target() []byte {
	if r.into != nil {
		return r.into
	}
	if r.chunk == nil {
		r.chunk = GetChunk()
	}
	end := ChunkSize
	if r.wasLarge { // the next message may be large too, so read little, to limit the copying out of the chunk
		end = min(end, r.w+readAhead)
	}
	return r.chunk[r.w:end]
}

// readRaw is the callback for RawConn.Read. It returns false to wait until the socket is readable.
func (r *Reader) readRaw(fd uintptr) bool {
	if r.readNow(fd); !nonblock.WouldBlock(r.err) {
		return true
	}
	if r.poll.limit > 0 && r.poll.try(r, fd) {
		return true
	}
	r.ReleaseBuffers()
	if r.midway {
		r.setDeadline(r.stallDeadline())
	}
	return false
}

func (r *Reader) readNow(fd uintptr) {
	if r.tls != nil {
		r.n, r.err = r.tls.readInto(int(fd), r.target())
	} else {
		r.n, r.err = nonblock.Read(int(fd), r.target())
	}
}

func (r *Reader) readPlain() {
	r.ReleaseBuffers()
	if r.midway {
		r.setDeadline(r.stallDeadline())
	}
	if r.chunk == nil && r.into == nil {
		r.n, r.err = r.conn.Read(r.first[:])
		if r.n > 0 {
			copy(r.target(), r.first[:r.n])
		}
		return
	}
	r.n, r.err = r.conn.Read(r.target())
}

// ReleaseBuffers returns the unused buffers to their pools before a wait. It invalidates the last message.
func (r *Reader) ReleaseBuffers() {
	if r.chunk != nil && r.r == r.w {
		PutChunk(r.chunk)
		r.chunk, r.r, r.w = nil, 0, 0
	}
	if r.large != nil && r.want == 0 {
		putBody(r.large)
		r.large = nil
	}
}

func (r *Reader) stallDeadline() time.Time {
	if r.due.IsZero() {
		r.due = time.Now().Add(r.stall)
	}
	return r.due
}

func (r *Reader) setDeadline(t time.Time) {
	r.hasDeadline = !t.IsZero()
	r.deadline.Lock()
	defer r.deadline.Unlock()
	if !r.interrupted.Load() {
		_ = r.conn.SetReadDeadline(t)
	}
}

var longAgo = time.Unix(1, 0)

// Interrupt makes current and future waits for data fail with ErrInterrupted, until Resume is called.
func (r *Reader) Interrupt() {
	r.deadline.Lock()
	defer r.deadline.Unlock()
	r.interrupted.Store(true)
	_ = r.conn.SetReadDeadline(longAgo)
	select {
	case r.interrupts <- struct{}{}:
	default:
	}
}

func (r *Reader) Resume() {
	r.hasDeadline = false
	r.deadline.Lock()
	defer r.deadline.Unlock()
	r.interrupted.Store(false)
	_ = r.conn.SetReadDeadline(time.Time{})
}

func (r *Reader) LastRead() time.Time { return r.begun.Add(time.Duration(r.lastRead.Load())) }

// Close releases all buffers, including that of the last message.
func (r *Reader) Close() {
	r.flushCounters()
	r.want, r.r, r.w = 0, 0, 0
	r.ReleaseBuffers()
}

// NextIf consumes the next message and stores it in *message, if it has already arrived, is small and begins with
// head. It reports whether it did.
func (r *Reader) NextIf(head [2]byte, message *[]byte) bool {
	if r.held || r.w-r.r < wire.LengthSize+len(head) {
		return false
	}
	size, from := binary.BigEndian.Uint64(r.chunk[r.r:]), r.r+wire.LengthSize
	if size < uint64(len(head)) || size > uint64(min(r.w-from, r.max, InPlace)) || [2]byte(r.chunk[from:]) != head {
		return false
	}
	r.r = from + int(size)
	r.count(int(size))
	*message = r.chunk[from:r.r:r.r]
	return true
}
