package flow

import (
	"cmp"
	"errors"
	"hash/crc32"
	"io"
	"slices"

	"github.com/parley-mesh/parley/codec"
)

// In is the receiving direction of a stream: the data that has arrived and was not read.
// Its errors are protocol violations by the peer.
type In struct {
	Window     int // bytes beyond those read that the peer may send; see Shrink
	MaxMessage int // bytes
	MaxEarly   int // frames that may wait for an earlier one

	Stopped bool // the reader has given up, and data is dropped
	Fresh   bool // the last frame brought data or an end that had not arrived before

	// The offsets are in the order consumed <= next <= end.
	consumed uint64 // all before it was read
	next     uint64 // all before it has arrived
	end      uint64 // of the direction
	endKnown bool

	pieces [][]byte     // the data from consumed to next
	sum    uint32       // of the data before next
	early  []earlyFrame // frames beyond next, by offset

	// The message that is being read.
	length   uint64 // as far as its bytes have arrived
	shift    uint   // the bits of length that have arrived
	inBody   bool   // length is complete
	left     int    // bytes of the body that are still to be read
	Part     []byte // the beginning of the body, which Recv has moved out of the window
	Reserved bool   // the stream has memory for the whole body beside the window
	bytes    uint64 // of all bodies that were read
	messages uint64 // that were read

	promised      uint64 // a limit from before Shrink, which stays valid
	advertised    uint64 // the limit that the peer is sure to learn
	advertisedEnd bool   // the peer is also sure to learn that reading is over
}

// earlyFrame is a frame that has overtaken an earlier one.
type earlyFrame struct {
	offset uint64
	sum    uint32
	data   []byte
}

func (e *earlyFrame) end() uint64 { return e.offset + uint64(len(e.data)) }

var (
	errOverlap  = errors.New("frames overlap")
	errChecksum = errors.New("checksum mismatch")
	errBadEnd   = errors.New("the stream has two ends")
	errCutShort = errors.New("the stream ends within a message")
	errLength   = errors.New("the length of a message is not in its shortest form")
)

// Accept applies a frame. Its data are copied unless they are owned.
func (in *In) Accept(f *codec.StreamFrame, owned bool) (codec.StreamState, error) {
	in.Fresh = false
	if len(f.Data) == 0 && !f.Fin {
		return codec.StreamTaken, nil // a window update or a liveness check
	}
	end := f.Offset + uint64(len(f.Data))
	if in.endKnown && (end > in.end || f.Fin && end != in.end) {
		return 0, errBadEnd
	}
	if in.Stopped {
		// The data is dropped, but the stream is over only when the sender has ended too.
		if f.Fin {
			in.endKnown, in.end = true, end
		}
		return codec.StreamTaken, nil
	}
	if end > in.limit() {
		// The frame exceeds the credit. The peer keeps it, and sends it again.
		return codec.StreamFull, nil
	}
	if f.Fin && !in.endKnown {
		if end < in.furthest() {
			return 0, errBadEnd
		}
		in.endKnown, in.end = true, end
		in.Fresh = true
	}
	switch {
	case end <= in.next && (len(f.Data) > 0 || f.Offset != in.next):
		return codec.StreamTaken, nil // a copy, sent after its acknowledgement was lost
	case f.Offset <= in.next:
		// The frame is the next in order. If it begins too early, append reports the overlap.
		return codec.StreamTaken, in.advance(f, owned)
	case len(f.Data) == 0:
		return codec.StreamTaken, nil // an early end, which is recorded above
	}
	return in.keep(f, owned)
}

// furthest returns the offset at which the data that has arrived ends, gaps included.
func (in *In) furthest() uint64 {
	if len(in.early) > 0 {
		return in.early[len(in.early)-1].end()
	}
	return in.next
}

// advance appends the frame that begins at next, and the early ones that follow it.
func (in *In) advance(f *codec.StreamFrame, owned bool) error {
	if err := in.append(earlyFrame{f.Offset, f.Sum, f.Data}, owned); err != nil {
		return err
	}
	for len(in.early) > 0 && in.early[0].offset <= in.next {
		waiting := in.early[0]
		in.early = slices.Delete(in.early, 0, 1)
		if err := in.append(waiting, true); err != nil {
			return err
		}
	}
	return nil
}

// keep holds a frame until the data before it has arrived.
func (in *In) keep(f *codec.StreamFrame, owned bool) (codec.StreamState, error) {
	e := earlyFrame{f.Offset, f.Sum, f.Data}
	i, found := slices.BinarySearchFunc(in.early, e, func(a, b earlyFrame) int { return cmp.Compare(a.offset, b.offset) })
	if found && in.early[i].end() == e.end() {
		// A copy of a frame that waits already.
		return codec.StreamTaken, nil
	}
	if i > 0 && in.early[i-1].end() > e.offset || i < len(in.early) && e.end() > in.early[i].offset {
		return 0, errOverlap
	}
	if len(in.early) >= in.MaxEarly {
		return codec.StreamFull, nil
	}
	if !owned {
		e.data = slices.Clone(e.data)
	}
	in.early = slices.Insert(in.early, i, e)
	in.Fresh = true
	return codec.StreamTaken, nil
}

func (in *In) append(e earlyFrame, owned bool) error {
	if e.offset != in.next {
		return errOverlap
	}
	in.Fresh = in.Fresh || len(e.data) > 0
	in.sum = crc32.Update(in.sum, Castagnoli, e.data)
	if in.sum != e.sum {
		return errChecksum
	}
	in.next = e.end()
	switch last := len(in.pieces) - 1; {
	case len(e.data) == 0:
		// The frame has only the end.
	case len(e.data) < smallData && last >= 0 && len(in.pieces[last]) < smallData:
		// Tiny frames share a piece, or their slices would take more memory than the window.
		in.pieces[last] = append(in.pieces[last], e.data...)
	case owned:
		in.pieces = append(in.pieces, slices.Clip(e.data))
	default:
		in.pieces = append(in.pieces, slices.Clone(e.data))
	}
	return nil
}

// Recv returns the next message once all of it has arrived, nil before that, and io.EOF
// after the last. An incomplete message stays in the window, unless Room is set.
func (in *In) Recv() ([]byte, error) {
	if err := in.begin(); err != nil || !in.inBody {
		return nil, err
	}
	switch {
	case in.endKnown && in.consumed+uint64(in.left) > in.end:
		return nil, errCutShort
	case in.incomplete() && !in.Reserved:
		// The message stays in the window until all of it has arrived, or until it has memory of its own.
		return nil, nil
	}
	// Allocate for the data that has arrived, not for the announced length.
	have, n := len(in.Part), min(in.left, int(in.next-in.consumed))
	in.Part = slices.Grow(in.Part, n)[:have+n]
	in.readBody(in.Part[have:])
	if in.left > 0 {
		// The beginning of a large message has moved to Part, which frees the window for the rest.
		return nil, nil
	}
	msg := in.Part
	if msg == nil {
		// An empty message must differ from none.
		msg = []byte{}
	}
	in.bytes += uint64(len(msg))
	in.done()
	return msg, nil
}

// readBody moves what has arrived of the current message to p.
func (in *In) readBody(p []byte) (n int) {
	p = p[:min(len(p), in.left)]
	for n < len(p) && len(in.pieces) > 0 {
		k := copy(p[n:], in.pieces[0])
		in.drop(k)
		n += k
	}
	in.left -= n
	return n
}

// incomplete reports whether the current message has not wholly arrived.
func (in *In) incomplete() bool { return in.inBody && in.left > int(in.next-in.consumed) }

// ExtraNeeded returns how many bytes the current message needs beside the window. A message of up to a
// quarter of the window needs none: the peer always has credit for half of it, and a frame has another
// quarter at most.
func (in *In) ExtraNeeded() int {
	if in.Stopped || in.Reserved || !in.incomplete() || in.left <= in.Window/4 {
		return 0
	}
	return in.left
}

// Read copies message bodies to p. It returns 0 if no byte has arrived, and io.EOF after the last.
func (in *In) Read(p []byte) (n int, err error) {
	for n < len(p) {
		err := in.begin()
		if n > 0 && err == io.EOF {
			break // the next call returns it
		}
		if err != nil || !in.inBody {
			return n, err
		}
		moved := copy(p[n:], in.Part) // left by a Recv that was cancelled
		in.Part = in.Part[moved:]
		moved += in.readBody(p[n+moved:])
		n += moved
		in.bytes += uint64(moved)
		if in.left > 0 || len(in.Part) > 0 {
			// p is full, or the rest of the message has not arrived.
			break
		}
		in.done()
	}
	return n, nil
}

// begin reads the length of the next message, as far as it has arrived. It returns io.EOF
// after the last message.
func (in *In) begin() error {
	for !in.inBody {
		if len(in.pieces) == 0 {
			switch {
			case !in.endKnown || in.consumed < in.end:
				// More data is to come.
				return nil
			case in.shift > 0:
				// The direction ends within the length of a message.
				return errCutShort
			}
			return io.EOF
		}
		b := in.pieces[0][0]
		in.drop(1)
		in.length |= uint64(b&0x7f) << in.shift
		in.shift += 7
		if in.length > uint64(in.MaxMessage) || in.shift > 7*lengthSize {
			return &codec.LimitError{What: "message", Size: int(in.length), Limit: in.MaxMessage}
		}
		if b&0x80 != 0 {
			// The length is a varint, and has a further byte.
			continue
		}
		if b == 0 && in.shift > 7 {
			return errLength
		}
		in.inBody, in.left = true, int(in.length)
	}
	if in.left > 0 && in.endKnown && in.consumed == in.end {
		return errCutShort
	}
	return nil
}

// done ends a message.
func (in *In) done() {
	in.messages++
	in.length, in.shift = 0, 0
	in.inBody, in.left = false, 0
	in.Part, in.Reserved = nil, false
}

// drop takes n bytes off the first piece.
func (in *In) drop(n int) {
	in.consumed += uint64(n)
	in.pieces[0] = in.pieces[0][n:]
	if len(in.pieces[0]) == 0 {
		in.pieces[0] = nil // frees its memory
		in.pieces = in.pieces[1:]
	}
}

// Stop ends the reading, and drops the unread data.
func (in *In) Stop() {
	in.Stopped, in.Reserved = true, false
	in.pieces, in.early, in.Part = nil, nil, nil
}

// AllRead reports whether the direction was read to its end.
func (in *In) AllRead() bool { return in.endKnown && in.consumed == in.end }

// Finished reports whether no wanted data is still to come.
func (in *In) Finished() bool { return in.AllRead() || in.Stopped && in.endKnown }

// BetweenMessages reports whether the direction is open, and all that has arrived was read as whole messages.
func (in *In) BetweenMessages() bool {
	return !in.endKnown && !in.Stopped && in.shift == 0 && in.consumed == in.furthest()
}

// Waiting returns the bytes in the window that have arrived and were not read.
func (in *In) Waiting() (bytes int) {
	for i := range in.early {
		bytes += len(in.early[i].data)
	}
	if in.Stopped {
		return bytes
	}
	return bytes + int(in.next-in.consumed)
}
