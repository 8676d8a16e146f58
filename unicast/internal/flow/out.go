package flow

import (
	"encoding/binary"
	"errors"
	"hash/crc32"
	"slices"
	"sync"

	"github.com/parley-mesh/parley/codec"
)

// Castagnoli is the table of CRC-32C. It finds faults of memory and software outside the checks of TCP
// and TLS, at one instruction for eight bytes. Only TLS protects against forgery.
var Castagnoli = crc32.MakeTable(crc32.Castagnoli)

// Chunk is a piece of a direction in memory, that becomes a frame: its head, then data.
type Chunk struct {
	Buf    []byte // begins with codec.StreamOverhead bytes for the head
	Offset uint64
	Sum    uint32 // of the direction up to its end
	Fin    bool   // the direction ends with it
	number uint64 // of the frame
}

func (c *Chunk) data() []byte { return c.Buf[codec.StreamOverhead:] }
func (c *Chunk) Size() int    { return len(c.Buf) - codec.StreamOverhead }

type fullBuffer [codec.StreamOverhead + MaxFrame]byte

var buffers = sync.Pool{New: func() any { return new(fullBuffer) }}

// newBuffer returns a Chunk's Buf for size bytes of data.
func newBuffer(size int) []byte {
	if size < MaxFrame/4 {
		return make([]byte, codec.StreamOverhead, codec.StreamOverhead+size)
	}
	return buffers.Get().(*fullBuffer)[:codec.StreamOverhead]
}

// Out is the direction of a stream that is sent: what was written and what the
// other side has said of it. It is nothing but state: no lock, no clock, no network.
type Out struct {
	Window int // bytes kept at most, of what is not known to have arrived
	Frame  int // the most data in a frame; at most half of the peer's window

	Chunks  []*Chunk // not cut yet; the last one may grow
	written uint64   // offset
	cut     uint64   // offset: frames were made of everything before
	sum     uint32   // up to written
	Kept    int      // bytes: written and not known to have arrived
	Flying  []*Chunk // frames that were cut and not answered, oldest first
	frames  uint64   // that were cut

	Credit   codec.StreamCredit // the latest of everything that was said
	Fin      bool               // nothing more will be written
	finCut   bool               // it is in a frame
	finAcked bool               // which has arrived
	dropped  bool               // data was discarded because the peer stopped reading
}

var errFalseCredit = errors.New("the peer acknowledged data that was not sent")

// lengthSize is how many bytes the length of a message takes at most.
const lengthSize = 4

// Fits reports whether a message of n bytes may be written now. One larger than the
// window may when nothing else is kept, so that it is not refused for ever.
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
		if len(last.Buf)+n > cap(last.Buf) { // it becomes a full one, most likely
			last.Buf = append(newBuffer(o.Frame), last.data()...)
		}
		last.Buf = append(last.Buf, b[:n]...)
		o.sum = crc32.Update(o.sum, Castagnoli, b[:n])
		last.Sum = o.sum
		o.written += uint64(n)
		o.Kept += n
		b = b[n:]
	}
}

// End says that nothing more will be written.
func (o *Out) End() { o.Fin = true }

// Next cuts the next frame, or returns nil when there is none to be sent now: nothing
// is there, there is no credit for it, or it is a small one and most frames are out,
// one of whose answers will see to it; together with what is written meanwhile.
func (o *Out) Next(maxFlying, maxSmall int) *Chunk {
	if len(o.Flying) > 0 && o.frames-o.Flying[0].number >= uint64(maxFlying) {
		return nil // the peer keeps so many, and no more, until the oldest comes
	}
	if o.finCut || !o.Fin && (o.Credit.Stopped || len(o.Chunks) == 0) {
		return nil
	}
	if o.Credit.Stopped {
		o.drop()
	}
	if len(o.Chunks) == 0 {
		o.finCut = true
		return o.fly(&Chunk{Buf: make([]byte, codec.StreamOverhead), Offset: o.written, Sum: o.sum, Fin: true})
	}
	c := o.Chunks[0]
	if c.Offset+uint64(c.Size()) > o.Credit.Limit {
		return nil
	}
	if c.Size() < o.Frame && !o.Fin && len(o.Flying) >= maxSmall {
		return nil
	}
	o.Chunks[0] = nil
	o.Chunks = o.Chunks[1:]
	if len(o.Chunks) == 0 {
		o.Chunks = nil
		c.Fin, o.finCut = o.Fin, o.Fin
	}
	o.cut = c.Offset + uint64(c.Size())
	return o.fly(c)
}

func (o *Out) fly(c *Chunk) *Chunk {
	c.number = o.frames
	o.frames++
	o.Flying = append(o.Flying, c)
	return c
}

// drop discards the data that is in no frame yet. The direction ends with the last frame.
func (o *Out) drop() {
	for _, c := range o.Chunks {
		o.Kept -= c.Size()
	}
	if len(o.Chunks) > 0 {
		first := o.Chunks[0]
		o.written, o.Chunks, o.dropped = first.Offset, nil, true
	}
}

// Arrived records that the peer has acknowledged a frame, whose memory is then reused.
func (o *Out) Arrived(c *Chunk) {
	i := slices.Index(o.Flying, c)
	o.Flying = slices.Delete(o.Flying, i, i+1)
	o.Kept -= c.Size()
	o.finAcked = o.finAcked || c.Fin
	if cap(c.Buf) == len(fullBuffer{}) {
		buffers.Put((*fullBuffer)(c.Buf[:cap(c.Buf)]))
	}
}

// Learn applies a window update. Updates may be reordered, so values only grow.
func (o *Out) Learn(c codec.StreamCredit) error {
	if c.Consumed > o.cut {
		return errFalseCredit
	}
	o.Credit.Stopped = o.Credit.Stopped || c.Stopped
	o.Credit.Consumed = max(o.Credit.Consumed, c.Consumed)
	o.Credit.Limit = max(o.Credit.Limit, c.Limit)
	o.Credit.Bytes = max(o.Credit.Bytes, c.Bytes)
	o.Credit.Messages = max(o.Credit.Messages, c.Messages)
	return nil
}

// Consumed reports whether the peer has read everything, and knows that it is all.
func (o *Out) Consumed() bool { return o.finAcked && o.Credit.Consumed == o.written && !o.dropped }

// Over reports whether there is nothing left to be done.
func (o *Out) Over() bool {
	return o.Consumed() || o.finAcked && o.Credit.Stopped && len(o.Flying) == 0
}
