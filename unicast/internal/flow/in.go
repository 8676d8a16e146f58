package flow

import (
	"cmp"
	"errors"
	"hash/crc32"
	"io"
	"slices"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
)

// In is the receiving direction of a stream. It buffers the data that has arrived but has not been read. Its errors
// indicate protocol violations by the peer.
type In struct {
	Window     int // how many unread bytes the peer may send; see Shrink
	MaxMessage int // bytes
	MaxEarly   int // maximum number of out-of-order frames to buffer

	Stopped bool // the reader has stopped, so incoming data is discarded
	Fresh   bool // the last frame carried new data or a new end of stream

	// These offsets satisfy consumed <= next <= end.
	consumed uint64 // all data before this offset has been read
	next     uint64 // all data before this offset has arrived
	end      uint64 // the end of the stream, if endKnown
	endKnown bool

	pieces [][]byte     // the data from consumed to next
	sum    uint32       // checksum of the data before next
	early  []earlyFrame // out-of-order frames beyond next, sorted by offset

	// These fields describe the message that is being read.
	length   uint64 // the message's length, as far as its varint has been decoded
	shift    uint   // number of bits of length decoded so far
	inBody   bool   // the varint is complete, and the body comes next
	left     int    // bytes of the body that are still to be read
	Part     []byte // the start of the body, which Recv has moved out of the window
	Reserved bool   // the stream has extra memory for the whole body, outside the window
	bytes    uint64 // total body bytes read
	messages uint64 // total messages read

	promised      uint64 // a limit granted before Shrink, which stays valid
	advertised    uint64 // the highest limit that the peer is certain to receive
	advertisedEnd bool   // the peer is certain to learn that reading has finished
}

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

// Accept applies a received frame. It copies the frame's data unless owned is set.
func (in *In) Accept(f *wirefmt.StreamFrame, owned bool) (wirefmt.StreamState, error) {
	in.Fresh = false
	if len(f.Data) == 0 && !f.Fin {
		return wirefmt.StreamTaken, nil // a window update or a liveness check
	}
	end := f.Offset + uint64(len(f.Data))
	if in.endKnown && (end > in.end || f.Fin && end != in.end) {
		return 0, errBadEnd
	}
	if in.Stopped {
		// Record the end offset, which Finished waits for.
		if f.Fin {
			in.endKnown, in.end = true, end
		}
		return wirefmt.StreamTaken, nil
	}
	if end > in.limit() {
		// The peer keeps the frame, and sends it again.
		return wirefmt.StreamFull, nil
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
		return wirefmt.StreamTaken, nil // a duplicate, resent because its acknowledgment was lost
	case f.Offset <= in.next:
		// The frame is next in order. If it overlaps earlier data, advance returns an error.
		return wirefmt.StreamTaken, in.advance(f, owned)
	case len(f.Data) == 0:
		return wirefmt.StreamTaken, nil // an out-of-order end of stream, which was recorded above
	}
	return in.keep(f, owned)
}

func (in *In) furthest() uint64 {
	if len(in.early) > 0 {
		return in.early[len(in.early)-1].end()
	}
	return in.next
}

func (in *In) advance(f *wirefmt.StreamFrame, owned bool) error {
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

func (in *In) keep(f *wirefmt.StreamFrame, owned bool) (wirefmt.StreamState, error) {
	e := earlyFrame{f.Offset, f.Sum, f.Data}
	i, found := slices.BinarySearchFunc(in.early, e, func(a, b earlyFrame) int { return cmp.Compare(a.offset, b.offset) })
	if found && in.early[i].end() == e.end() {
		return wirefmt.StreamTaken, nil
	}
	if i > 0 && in.early[i-1].end() > e.offset || i < len(in.early) && e.end() > in.early[i].offset {
		return 0, errOverlap
	}
	if len(in.early) >= in.MaxEarly {
		return wirefmt.StreamFull, nil
	}
	if !owned {
		e.data = slices.Clone(e.data)
	}
	in.early = slices.Insert(in.early, i, e)
	in.Fresh = true
	return wirefmt.StreamTaken, nil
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
		// The frame only marks the end of the stream.
	case len(e.data) < smallData && last >= 0 && len(in.pieces[last]) < smallData:
		// Coalesce tiny frames, or their slice headers would use more memory than the window.
		in.pieces[last] = append(in.pieces[last], e.data...)
	case owned:
		in.pieces = append(in.pieces, slices.Clip(e.data))
	default:
		in.pieces = append(in.pieces, slices.Clone(e.data))
	}
	return nil
}

// Recv returns the next message. It returns nil if the message has not completely arrived, and io.EOF after the last
// message. An incomplete message stays in the window, unless Reserved is set.
func (in *In) Recv() ([]byte, error) {
	if err := in.begin(); err != nil || !in.inBody {
		return nil, err
	}
	switch {
	case in.endKnown && in.consumed+uint64(in.left) > in.end:
		return nil, errCutShort
	case in.incomplete() && !in.Reserved:
		return nil, nil
	}
	// Allocate for the data that has arrived, not for the announced length.
	have, n := len(in.Part), min(in.left, int(in.next-in.consumed))
	in.Part = slices.Grow(in.Part, n)[:have+n]
	in.readBody(in.Part[have:])
	if in.left > 0 {
		// The start of a large message has been moved to Part, which frees the window for the rest.
		return nil, nil
	}
	msg := in.Part
	if msg == nil {
		// An empty message must not be nil, which means no message.
		msg = []byte{}
	}
	in.bytes += uint64(len(msg))
	in.done()
	return msg, nil
}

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

func (in *In) incomplete() bool { return in.inBody && in.left > int(in.next-in.consumed) }

// ExtraNeeded returns how many bytes of memory the current message needs outside the window. A message of up to a
// quarter of the window needs none: the peer always has credit for half of the window, and the message's last frame
// adds at most another quarter.
func (in *In) ExtraNeeded() int {
	if in.Stopped || in.Reserved || !in.incomplete() || in.left <= in.Window/4 {
		return 0
	}
	return in.left
}

// Read copies message bodies to p. It returns 0 if no data is available, and io.EOF after the last byte.
func (in *In) Read(p []byte) (n int, err error) {
	for n < len(p) {
		err := in.begin()
		if n > 0 && err == io.EOF {
			break // the next call returns io.EOF
		}
		if err != nil || !in.inBody {
			return n, err
		}
		moved := copy(p[n:], in.Part) // a canceled Recv may have left data in Part
		in.Part = in.Part[moved:]
		moved += in.readBody(p[n+moved:])
		n += moved
		in.bytes += uint64(moved)
		if in.left > 0 || len(in.Part) > 0 {
			break
		}
		in.done()
	}
	return n, nil
}

// begin decodes as much of the next message's length as has arrived. It returns io.EOF after the last message.
func (in *In) begin() error {
	for !in.inBody {
		if len(in.pieces) == 0 {
			switch {
			case !in.endKnown || in.consumed < in.end:
				return nil
			case in.shift > 0:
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

func (in *In) done() {
	in.messages++
	in.length, in.shift = 0, 0
	in.inBody, in.left = false, 0
	in.Part, in.Reserved = nil, false
}

func (in *In) drop(n int) {
	in.consumed += uint64(n)
	in.pieces[0] = in.pieces[0][n:]
	if len(in.pieces[0]) == 0 {
		in.pieces[0] = nil // frees its memory
		in.pieces = in.pieces[1:]
	}
}

// Stop discards the unread data and any data that arrives later.
func (in *In) Stop() {
	in.Stopped, in.Reserved = true, false
	in.pieces, in.early, in.Part = nil, nil, nil
}

func (in *In) AllRead() bool { return in.endKnown && in.consumed == in.end }

func (in *In) Finished() bool { return in.AllRead() || in.Stopped && in.endKnown }

// BetweenMessages reports whether the direction is open, and all received data has been read as complete messages.
func (in *In) BetweenMessages() bool {
	return !in.endKnown && !in.Stopped && in.shift == 0 && in.consumed == in.furthest()
}

// Waiting returns the number of unread bytes in the window.
func (in *In) Waiting() (bytes int) {
	for i := range in.early {
		bytes += len(in.early[i].data)
	}
	if in.Stopped {
		return bytes
	}
	return bytes + int(in.next-in.consumed)
}
