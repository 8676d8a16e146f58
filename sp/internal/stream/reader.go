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

// Reader splits a connection's bytes into messages. Small messages are returned in place, from a
// pooled chunk. A large one gets its own memory, which grows as bytes arrive, because its length is
// only a claim.
//
// One goroutine at a time may use a Reader. Interrupt and LastRead are safe from any goroutine.
type Reader struct {
	conn  net.Conn
	raw   syscall.RawConn // nil: only conn.Read
	tls   *tlsConn        // nil: without TLS, or only conn.Read
	max   int             // of a message, bytes
	stall time.Duration
	step  int // bytes that must arrive within stall
	stats *Counters

	inPlace     int // the largest message that is returned in chunk
	chunk       *Chunk
	scratch     *Chunk    // for replies, of a handler that works on what is in chunk
	r, w        int       // the bytes of it that are not consumed
	large       *body     // where the last large message is
	want        int       // size of the large message that is being read; 0: none is
	have        int       // read of it
	wasLarge    bool      // the message before this was
	midway      bool      // a message has begun
	since       int       // bytes of it that came since the stall deadline was chosen
	due         time.Time // the stall deadline; zero: not chosen
	hasDeadline bool      // the connection has a deadline
	messages    uint64    // consumed and not yet counted
	burst       int       // messages consumed since the last system call
	bytes       uint64
	into        []byte   // the target of the next read; nil: the chunk
	first       [64]byte // where a plain connection waits without a chunk
	n           int      // the result of the last read, with err
	err         error
	tryRead     func(uintptr) bool
	poll        poller
	deadline    sync.Mutex // of interrupted and of the connection's deadline together
	interrupted atomic.Bool
	begun       time.Time
	lastRead    atomic.Int64 // when something was read last, in nanoseconds after begun
	ReadAt      time.Time    // the same, for the reading goroutine

	hold       hold
	held       bool          // bytes have arrived that wait for the Pass
	interrupts chan struct{} // ends that wait
}

// ErrInterrupted is the error of Next after Interrupt.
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

// Next waits for the next message, which is valid until the following call. If own is true, the
// message has its own memory, which Keep can take.
func (r *Reader) Next() (message []byte, own bool, err error) {
	if r.held {
		if err := r.release(); err != nil {
			return nil, false, err
		}
	}
	if r.want > 0 { // an interrupt came in the middle of it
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

// flushCounters adds what was consumed to the counters, which all connections share.
func (r *Reader) flushCounters() {
	if r.messages > 0 {
		r.stats.MessagesIn.Add(r.messages)
		r.stats.BytesIn.Add(r.bytes)
		r.messages, r.bytes = 0, 0
	}
}

// Widen returns messages of up to half a chunk in place from now on, so one system call reads several of them.
// That pays for a user who takes no message's memory.
func (r *Reader) Widen() { r.inPlace = ChunkSize/2 - wire.LengthSize }

// Ready reports whether Next would not have to wait for a small message.
func (r *Reader) Ready() bool {
	if r.held || r.w-r.r < wire.LengthSize {
		return false
	}
	size := binary.BigEndian.Uint64(r.chunk[r.r:])
	return size <= uint64(r.w-r.r-wire.LengthSize) || size > uint64(r.max)
}

// Capacity is the size of the memory that Keep would give.
func (r *Reader) Capacity() int { return cap(r.large.b) }

// Keep gives the memory of the message that Next returned last to the caller; it must
// be the message's own.
func (r *Reader) Keep() { r.large = nil }

// TakeBuffer is Keep for a caller that may return the memory.
func (r *Reader) TakeBuffer() (b PooledBuffer) {
	b.large, r.large = r.large, nil
	return b
}

// PooledBuffer is the memory of a large message. The zero value has none.
type PooledBuffer struct{ large *body }

// Release gives the memory back for other messages. Call it at most once.
func (b PooledBuffer) Release() {
	if b.large != nil {
		putBody(b.large)
	}
}

// Split continues in new memory and leaves the last message and the scratch chunk to their user, which
// must return the results of Chunks to the pool.
func (r *Reader) Split() (left *Chunk) {
	left, r.large, r.scratch = r.chunk, nil, nil
	if left != nil {
		r.chunk = GetChunk()
		r.w = copy(r.chunk[:], left[r.r:r.w])
		r.r = 0
	}
	return left
}

// beginLarge starts reading a message of n bytes into its own memory.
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

// readAhead is how much is read beyond a large message. It saves a system call for the next length.
const readAhead = 1 << 10

// finishLarge reads the remainder of a large message.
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

// fill brings more bytes into the chunk.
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

// endError is the error of a stream that ends in the middle of a message.
func (r *Reader) endError(err error) error {
	r.flushCounters()
	if r.midway && errors.Is(err, io.EOF) {
		return io.ErrUnexpectedEOF
	}
	return err
}

// read waits for bytes. Within a message, each step must arrive within the stall timeout.
func (r *Reader) read() (int, error) {
	if r.hasDeadline { // it may have passed during a handler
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
	case err == io.EOF && n > 0: // as with TLS 1.2; the next read repeats it
		return n, nil
	case errors.Is(err, os.ErrDeadlineExceeded) && r.interrupted.Load():
		return n, ErrInterrupted
	}
	return n, err
}

// target is where the next bytes go.
func (r *Reader) target() []byte {
	if r.into != nil {
		return r.into
	}
	if r.chunk == nil {
		r.chunk = GetChunk()
	}
	end := ChunkSize
	if r.wasLarge { // the next may be large too, and its bytes in the chunk must be copied
		end = min(end, r.w+readAhead)
	}
	return r.chunk[r.w:end]
}

// readRaw reads as a callback of RawConn.Read. It returns false to wait for the socket.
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

// readPlain is read by way of conn.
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

// ReleaseBuffers gives memory back before a wait. The last message is not valid any more.
func (r *Reader) ReleaseBuffers() {
	if r.chunk != nil && r.r == r.w {
		PutChunk(r.chunk)
		r.chunk, r.r, r.w = nil, 0, 0
	}
	if r.scratch != nil {
		PutChunk(r.scratch)
		r.scratch = nil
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

// longAgo is a deadline that has passed.
var longAgo = time.Unix(1, 0)

// Interrupt ends every wait for bytes until Resume.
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

// Resume lets Next wait again after an interrupt.
func (r *Reader) Resume() {
	r.hasDeadline = false
	r.deadline.Lock()
	defer r.deadline.Unlock()
	r.interrupted.Store(false)
	_ = r.conn.SetReadDeadline(time.Time{})
}

// LastRead returns when the last byte arrived.
func (r *Reader) LastRead() time.Time { return r.begun.Add(time.Duration(r.lastRead.Load())) }

// Close releases the memory, including that of the last message.
func (r *Reader) Close() {
	r.flushCounters()
	r.want, r.r, r.w = 0, 0, 0
	r.ReleaseBuffers()
}

// NextIf stores the next message, if that has arrived, is small and begins with head.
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

// Chunks returns the chunk of the last small message, or nil, and a scratch chunk for its reply.
func (r *Reader) Chunks() (current, scratch *Chunk) {
	if r.scratch == nil {
		r.scratch = GetChunk()
	}
	return r.chunk, r.scratch
}
