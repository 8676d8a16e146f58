package flow

import (
	"encoding/binary"
	"errors"
	"hash/crc32"
	"slices"
	"sync"

	"github.com/parley-mesh/parley/codec"
)

// Chunk is the memory of a frame: room for its head, then its data.
type Chunk struct {
	Buf    []byte // begins with codec.StreamOverhead bytes for the head
	Offset uint64
	Sum    uint32 // of the direction up to the end of the data
	Fin    bool   // the direction ends with it
	number uint64 // counts the frames
}

// NewEmptyChunk returns the memory of a frame without data.
func NewEmptyChunk() *Chunk { return &Chunk{Buf: make([]byte, codec.StreamOverhead)} }

func (c *Chunk) data() []byte { return c.Buf[codec.StreamOverhead:] }

// Size returns the bytes of data.
func (c *Chunk) Size() int { return len(c.Buf) - codec.StreamOverhead }

type fullBuffer [codec.StreamOverhead + MaxFrame]byte

var buffers = sync.Pool{New: func() any { return new(fullBuffer) }}

// newBuffer returns a Chunk's Buf for size bytes of data.
func newBuffer(size int) []byte {
	if size < MaxFrame/4 {
		return make([]byte, codec.StreamOverhead, codec.StreamOverhead+size)
	}
	return buffers.Get().(*fullBuffer)[:codec.StreamOverhead]
}

// Out is the sending direction of a stream: the data that is not yet acknowledged, and the peer's credit.
type Out struct {
	Window      int // bounds Kept
	Frame       int // the most data in a frame; at most a quarter of the peer's first window
	Batch       int // if it is below Frame, the data in a frame that suits the link at present
	MaxInFlight int // frames that the peer keeps; see the constant

	Chunks   []*Chunk // written and in no frame yet; the last one may grow
	InFlight []*Chunk // frames that are not acknowledged, oldest first
	Kept     int      // bytes of data in both

	written    uint64 // offset after the last byte written
	writtenSum uint32 // of the data before it
	sent       uint64 // offset after the last byte in a frame
	sentSum    uint32 // of the data before it
	frames     uint64 // number of the next frame

	Credit   codec.StreamCredit // the highest values that the peer has reported
	Fin      bool               // nothing more will be written
	finSent  bool               // a frame says so
	finAcked bool               // that frame has arrived
	ceiling  uint64             // if not 0, the most credit that Learn believes; see GiveUpCredit
	dropped  bool               // data was discarded because the peer stopped reading
}

var errFalseCredit = errors.New("the peer acknowledged data that was not sent")

// Fits reports whether a message of n bytes may be written now. A message that is larger than the
// window fits when nothing is kept.
func (o *Out) Fits(n int) bool { return o.Kept == 0 || o.Kept+n+lengthSize <= o.Window }

// Write adds a message. The caller has asked whether it fits.
func (o *Out) Write(msg []byte) {
	var length [binary.MaxVarintLen64]byte
	o.add(length[:binary.PutUvarint(length[:], uint64(len(msg)))], len(msg))
	o.add(msg, 0)
}

// add appends b to the chunks; more is how many bytes follow at once.
func (o *Out) add(b []byte, more int) {
	for len(b) > 0 {
		var last *Chunk
		if n := len(o.Chunks); n > 0 && o.Chunks[n-1].Size() < o.Frame {
			last = o.Chunks[n-1]
		} else {
			last = &Chunk{Buf: newBuffer(min(o.Frame, max(len(b)+more, smallData))), Offset: o.written}
			o.Chunks = append(o.Chunks, last)
		}
		n := min(len(b), o.Frame-last.Size())
		if len(last.Buf)+n > cap(last.Buf) { // a chunk that outgrows a small buffer will probably fill up
			last.Buf = append(newBuffer(o.Frame), last.data()...)
		}
		last.Buf = append(last.Buf, b[:n]...)
		o.writtenSum = crc32.Update(o.writtenSum, Castagnoli, b[:n])
		last.Sum = o.writtenSum
		o.written += uint64(n)
		o.Kept += n
		b = b[n:]
	}
}

// End closes the direction for writing.
func (o *Out) End() { o.Fin = true }

// Sent returns the offset up to which data is in frames.
func (o *Out) Sent() uint64 { return o.sent }

func (o *Out) fullSize() int {
	if o.Batch > 0 {
		return min(o.Batch, o.Frame)
	}
	return o.Frame
}

// Due reports whether Next would return a frame.
func (o *Out) Due() bool {
	switch {
	case o.finSent:
		// The last frame of the direction has been made.
		return false
	case len(o.InFlight) > 0 && o.frames-o.InFlight[0].number >= uint64(o.MaxInFlight):
		// The peer could not keep one more frame that overtakes the oldest.
		return false
	case o.Credit.Stopped || len(o.Chunks) == 0:
		return o.Fin // only the end is left to send
	}
	size := min(o.Chunks[0].Size(), o.fullSize())
	if o.sent+uint64(size) > o.Credit.Limit {
		// The peer's reader must make room first.
		return false
	}
	// A frame that can still grow waits for an acknowledgement, unless few are in flight.
	canGrow := size < o.fullSize() && len(o.Chunks) == 1 && !o.Fin
	return !canGrow || len(o.InFlight) < nagleThreshold
}

// Next cuts the next frame, or returns nil if none is due.
func (o *Out) Next() *Chunk {
	if !o.Due() {
		return nil
	}
	if o.Credit.Stopped {
		// The peer has stopped reading, so it gets only the end.
		o.drop()
	}
	c := o.take()
	if len(o.Chunks) == 0 && o.Fin {
		c.Fin, o.finSent = true, true
	}
	o.sent, o.sentSum = c.Offset+uint64(c.Size()), c.Sum
	c.number = o.frames
	o.frames++
	o.InFlight = append(o.InFlight, c)
	return c
}

// take removes the data of one frame from Chunks.
func (o *Out) take() *Chunk {
	if len(o.Chunks) == 0 {
		// The end of the direction has no data to travel with.
		return &Chunk{Buf: make([]byte, codec.StreamOverhead), Offset: o.sent, Sum: o.sentSum}
	}
	first, size := o.Chunks[0], o.fullSize()
	if first.Size() <= size {
		o.Chunks[0] = nil
		o.Chunks = o.Chunks[1:]
		return first
	}
	// The link is thin, so a copy costs little. The bytes before the rest become the room for its head.
	part := &Chunk{Buf: slices.Clone(first.Buf[:codec.StreamOverhead+size]), Offset: first.Offset}
	part.Sum = crc32.Update(o.sentSum, Castagnoli, part.data())
	first.Buf = first.Buf[size:]
	first.Offset += uint64(size)
	return part
}

// drop discards the data that is in no frame yet. The direction ends with the last frame.
func (o *Out) drop() {
	for _, c := range o.Chunks {
		o.Kept -= c.Size()
		o.dropped = true
	}
	o.Chunks, o.written = nil, o.sent
}

// Arrived records that the peer has acknowledged a frame, whose memory is then reused.
func (o *Out) Arrived(c *Chunk) {
	i := slices.Index(o.InFlight, c)
	o.InFlight = slices.Delete(o.InFlight, i, i+1)
	o.Kept -= c.Size()
	o.finAcked = o.finAcked || c.Fin
	if cap(c.Buf) == len(fullBuffer{}) {
		buffers.Put((*fullBuffer)(c.Buf[:cap(c.Buf)]))
	}
}

// ApplyCredit applies a window update. Updates may be reordered, so values only grow.
func (o *Out) ApplyCredit(c codec.StreamCredit) error {
	if c.Consumed > o.sent {
		return errFalseCredit
	}
	if o.ceiling > 0 {
		c.Limit = min(c.Limit, c.Consumed+o.ceiling)
	}
	o.Credit.Stopped = o.Credit.Stopped || c.Stopped
	o.Credit.Consumed = max(o.Credit.Consumed, c.Consumed)
	o.Credit.Limit = max(o.Credit.Limit, c.Limit)
	o.Credit.Bytes = max(o.Credit.Bytes, c.Bytes)
	o.Credit.Messages = max(o.Credit.Messages, c.Messages)
	return nil
}

// GiveUpCredit keeps only so much credit as a peer with the given window would grant, and returns the new limit.
// Updates that are under way still offer more, which the peer would reject. So that window holds until AllowGrowth.
func (o *Out) GiveUpCredit(window int) uint64 {
	o.ceiling = uint64(window)
	o.Credit.Limit = min(o.Credit.Limit, max(o.Credit.Consumed+uint64(window), o.sent))
	return o.Credit.Limit
}

// AllowGrowth makes Learn believe any credit again.
func (o *Out) AllowGrowth() { o.ceiling = 0 }

// CaughtUp reports whether the peer is known to have read all that was written so far.
func (o *Out) CaughtUp() bool { return o.Credit.Consumed == o.written && !o.dropped }

// Consumed reports whether the peer has read all data, and has received the end.
func (o *Out) Consumed() bool { return o.finAcked && o.CaughtUp() }

// Finished reports whether the direction needs no further frame or credit.
func (o *Out) Finished() bool {
	return o.Consumed() || o.finAcked && o.Credit.Stopped && len(o.InFlight) == 0
}
