package flow

import (
	"encoding/binary"
	"errors"
	"hash/crc32"
	"slices"
	"sync"

	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
)

// A Chunk is the buffer for one outgoing frame.
type Chunk struct {
	Buf    []byte // wirefmt.StreamOverhead bytes reserved for the header, followed by the data
	Offset uint64
	Sum    uint32 // running checksum of the direction up to the end of this data
	Fin    bool   // this is the last frame of the direction
	number uint64 // the frame's sequence number
}

func NewEmptyChunk() *Chunk { return &Chunk{Buf: make([]byte, wirefmt.StreamOverhead)} }

func (c *Chunk) data() []byte { return c.Buf[wirefmt.StreamOverhead:] }

func (c *Chunk) Size() int { return len(c.Buf) - wirefmt.StreamOverhead }

type fullBuffer [wirefmt.StreamOverhead + MaxFrame]byte

var buffers = sync.Pool{New: func() any { return new(fullBuffer) }}

func newBuffer(size int) []byte {
	if size < MaxFrame/4 {
		return make([]byte, wirefmt.StreamOverhead, wirefmt.StreamOverhead+size)
	}
	return buffers.Get().(*fullBuffer)[:wirefmt.StreamOverhead]
}

// Out is the sending direction of a stream. It holds the unacknowledged data and the peer's credit.
type Out struct {
	Window      int // the limit for Kept, in bytes
	Frame       int // maximum data bytes per frame; at most a quarter of the peer's initial window
	Batch       int // preferred data bytes per frame on this link; used if positive and below Frame
	MaxInFlight int // number of frames that the peer can buffer; see the constant MaxInFlight

	Chunks   []*Chunk // data that has been written but not sent; the last chunk may still grow
	InFlight []*Chunk // unacknowledged frames, oldest first
	Kept     int      // total bytes of data in Chunks and InFlight

	written    uint64 // offset after the last byte written
	writtenSum uint32 // checksum of the data before written
	sent       uint64 // offset after the last byte sent
	sentSum    uint32 // checksum of the data before sent
	frames     uint64 // number of the next frame

	Credit   wirefmt.StreamCredit // the highest values that the peer has reported
	Fin      bool                 // nothing more will be written
	finSent  bool                 // the final frame has been sent
	finAcked bool                 // the final frame has been acknowledged
	ceiling  uint64               // if not 0, the largest window that ApplyCredit accepts; see GiveUpCredit
	dropped  bool                 // data was discarded because the peer stopped reading
}

var errFalseCredit = errors.New("the peer acknowledged data that was not sent")

// Fits reports whether a message of n bytes may be written now. A message that is larger than the window fits only
// when the buffer is empty.
func (o *Out) Fits(n int) bool { return o.Kept == 0 || o.Kept+n+lengthSize <= o.Window }

// Write appends a message. The caller must have checked Fits.
func (o *Out) Write(msg []byte) {
	var length [binary.MaxVarintLen64]byte
	o.add(length[:binary.PutUvarint(length[:], uint64(len(msg)))], len(msg))
	o.add(msg, 0)
}

// add appends b to the chunks. more is the number of bytes that the caller will add next, and is used to size new
// buffers.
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

func (o *Out) End() { o.Fin = true }

// Sent returns the offset after the last byte that Next has returned.
func (o *Out) Sent() uint64 { return o.sent }

func (o *Out) fullSize() int {
	if o.Batch > 0 {
		return min(o.Batch, o.Frame)
	}
	return o.Frame
}

func (o *Out) Due() bool {
	switch {
	case o.finSent:
		return false
	case len(o.InFlight) > 0 && o.frames-o.InFlight[0].number >= uint64(o.MaxInFlight):
		// The peer could not buffer another out-of-order frame.
		return false
	case o.Credit.Stopped || len(o.Chunks) == 0:
		return o.Fin // only the final frame is left to send
	}
	size := min(o.Chunks[0].Size(), o.fullSize())
	if o.sent+uint64(size) > o.Credit.Limit {
		return false
	}
	// Hold back a partial frame until an acknowledgment arrives, unless few frames are in flight.
	canGrow := size < o.fullSize() && len(o.Chunks) == 1 && !o.Fin
	return !canGrow || len(o.InFlight) < nagleThreshold
}

func (o *Out) Next() *Chunk {
	if !o.Due() {
		return nil
	}
	if o.Credit.Stopped {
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

func (o *Out) take() *Chunk {
	if len(o.Chunks) == 0 {
		// The final frame has no data.
		return &Chunk{Buf: make([]byte, wirefmt.StreamOverhead), Offset: o.sent, Sum: o.sentSum}
	}
	first, size := o.Chunks[0], o.fullSize()
	if first.Size() <= size {
		o.Chunks[0] = nil
		o.Chunks = o.Chunks[1:]
		return first
	}
	// Split the chunk. This happens only on a slow link, so the cost of copying does not matter. The remainder's header
	// overwrites the bytes that were just copied.
	part := &Chunk{Buf: slices.Clone(first.Buf[:wirefmt.StreamOverhead+size]), Offset: first.Offset}
	part.Sum = crc32.Update(o.sentSum, Castagnoli, part.data())
	first.Buf = first.Buf[size:]
	first.Offset += uint64(size)
	return part
}

func (o *Out) drop() {
	for _, c := range o.Chunks {
		o.Kept -= c.Size()
		o.dropped = true
	}
	o.Chunks, o.written = nil, o.sent
}

func (o *Out) Arrived(c *Chunk) {
	i := slices.Index(o.InFlight, c)
	o.InFlight = slices.Delete(o.InFlight, i, i+1)
	o.Kept -= c.Size()
	o.finAcked = o.finAcked || c.Fin
	if cap(c.Buf) == len(fullBuffer{}) {
		buffers.Put((*fullBuffer)(c.Buf[:cap(c.Buf)]))
	}
}

// ApplyCredit applies a window update. Updates may arrive out of order, so it keeps the highest value of each field.
func (o *Out) ApplyCredit(c wirefmt.StreamCredit) error {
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

// GiveUpCredit reduces the credit to what a peer with the given window would grant, and returns the new limit. It also
// caps later updates until AllowGrowth is called, because updates already in transit may offer credit that the peer no
// longer honors.
func (o *Out) GiveUpCredit(window int) uint64 {
	o.ceiling = uint64(window)
	o.Credit.Limit = min(o.Credit.Limit, max(o.Credit.Consumed+uint64(window), o.sent))
	return o.Credit.Limit
}

func (o *Out) AllowGrowth() { o.ceiling = 0 }

// CaughtUp reports whether the peer is known to have read all that was written so far.
func (o *Out) CaughtUp() bool { return o.Credit.Consumed == o.written && !o.dropped }

func (o *Out) Consumed() bool { return o.finAcked && o.CaughtUp() }

// Finished reports whether the direction needs no further frame or credit.
func (o *Out) Finished() bool {
	return o.Consumed() || o.finAcked && o.Credit.Stopped && len(o.InFlight) == 0
}
