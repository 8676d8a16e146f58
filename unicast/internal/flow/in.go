// Package flow is the state of the two directions of a stream, and of the memory that streams
// share for large messages. It does no I/O.
package flow

import (
	"cmp"
	"errors"
	"hash/crc32"
	"io"
	"slices"

	"github.com/parley-mesh/parley/codec"
)

const (
	// MaxFrame is the most data in a frame, in bytes. Such a frame is read into memory of its own, and
	// delays other messages on the connection only briefly.
	MaxFrame = 64 << 10

	// SmallFlying is how many frames may be under way while one that is not full goes
	// out, too. What is written meanwhile is gathered in the next one, much as Nagle
	// has it (RFC 896), but with one more under way, so that the peer has
	// something to do while the acknowledgement of the first travels.
	SmallFlying = 2

	// MaxFlying is how many frames are cut at most from the oldest one that is not
	// answered on, that one included: so the peer never has to keep more that
	// came before their turn. It keeps so many.
	MaxFlying = 32

	smallData = 2 << 10 // bytes; smaller pieces share memory
)

// In is the receiving direction of a stream: the data that has arrived and was not read. It has no
// lock and no clock. Its errors are protocol violations by the peer.
type In struct {
	Window     int // bytes kept at most
	MaxMessage int // bytes
	MaxEarly   int // frames kept that came before their turn

	pieces   [][]byte // in order; the first is what is left of it
	next     uint64   // offset: everything before has arrived
	consumed uint64   // offset: everything before was read
	sum      uint32   // up to next
	early    []early  // what came before its turn, by offset
	ends     bool     // end is known
	end      uint64   // offset
	Stopped  bool     // nothing more will be read

	length   uint64 // of the message that is being read, as far as that is known
	shift    uint   // bits of length that are known
	body     bool   // length is known
	left     int    // bytes of it that are missing
	Part     []byte // what recv has of it, if there is room for that
	Room     bool   // beside the window, for what is missing of it
	bytes    uint64
	messages uint64

	advertised    uint64 // limit that the peer was told
	advertisedEnd bool   // and that all was read, or nothing will be

	Fresh bool // there was something new in the last frame
}

// early is a frame that came before its turn.
type early struct {
	offset uint64
	sum    uint32
	data   []byte
}

func (e *early) end() uint64 { return e.offset + uint64(len(e.data)) }

var (
	errOverlap  = errors.New("frames overlap")
	errChecksum = errors.New("the checksum is wrong")
	errBadEnd   = errors.New("the stream has two ends")
	errCutShort = errors.New("the stream ends within a message")
	errLength   = errors.New("the length of a message is not in its shortest form")
)

// Accept applies a frame. Its data are copied unless they are owned.
func (in *In) Accept(f *codec.StreamFrame, owned bool) (codec.StreamState, error) {
	in.Fresh = false
	if len(f.Data) == 0 && !f.Fin {
		return codec.StreamTaken, nil // it came for the credit in it, or to be answered
	}
	end := f.Offset + uint64(len(f.Data))
	if in.ends && (end > in.end || f.Fin && end != in.end) {
		return 0, errBadEnd
	}
	if in.Stopped {
		if f.Fin {
			in.ends, in.end = true, end
		}
		return codec.StreamTaken, nil
	}
	if end > in.consumed+uint64(in.Window) {
		return codec.StreamFull, nil
	}
	if f.Fin && !in.ends {
		if end < in.next || len(in.early) > 0 && end < in.early[len(in.early)-1].end() {
			return 0, errBadEnd
		}
		in.ends, in.end, in.Fresh = true, end, true
	}
	switch {
	case end <= in.next && (len(f.Data) > 0 || f.Offset != in.next):
		return codec.StreamTaken, nil
	case f.Offset <= in.next:
		return codec.StreamTaken, in.advance(f, owned)
	case len(f.Data) == 0: // the end, and nothing else
		return codec.StreamTaken, nil
	}
	return in.keep(f, owned)
}

// advance appends the frame whose turn it is, and those that were waiting for it.
func (in *In) advance(f *codec.StreamFrame, owned bool) error {
	err := in.append(early{f.Offset, f.Sum, f.Data}, owned)
	for ; err == nil && len(in.early) > 0 && in.early[0].offset <= in.next; in.early = slices.Delete(in.early, 0, 1) {
		err = in.append(in.early[0], true)
	}
	return err
}

// keep holds a frame until its turn comes.
func (in *In) keep(f *codec.StreamFrame, owned bool) (codec.StreamState, error) {
	e := early{f.Offset, f.Sum, f.Data}
	i, found := slices.BinarySearchFunc(in.early, e, func(a, b early) int { return cmp.Compare(a.offset, b.offset) })
	if found && in.early[i].end() == e.end() {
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

func (in *In) append(e early, owned bool) error {
	if e.offset != in.next {
		return errOverlap
	}
	in.Fresh = in.Fresh || len(e.data) > 0
	if in.sum = crc32.Update(in.sum, Castagnoli, e.data); in.sum != e.sum {
		return errChecksum
	}
	in.next = e.end()
	switch last := len(in.pieces) - 1; {
	case len(e.data) == 0:
	case len(e.data) < smallData && last >= 0 && len(in.pieces[last]) < smallData:
		in.pieces[last] = append(in.pieces[last], e.data...)
	case owned:
		in.pieces = append(in.pieces, slices.Clip(e.data))
	default:
		in.pieces = append(in.pieces, slices.Clone(e.data))
	}
	return nil
}

// Recv returns the next message once all of it has arrived, nil before that, and io.EOF
// after the last. A message of which something is missing waits in the window, unless it
// has room.
func (in *In) Recv() ([]byte, error) {
	if err := in.begin(); err != nil || !in.body {
		return nil, err
	}
	switch {
	case in.ends && in.consumed+uint64(in.left) > in.end:
		return nil, errCutShort
	case in.incomplete() && !in.Room:
		return nil, nil
	}
	// Allocate for the data that has arrived, not for the announced length.
	have, n := len(in.Part), min(in.left, int(in.next-in.consumed))
	in.Part = slices.Grow(in.Part, n)[:have+n]
	if in.readBody(in.Part[have:]); in.left > 0 {
		return nil, nil
	}
	msg := in.Part
	if msg == nil {
		msg = []byte{}
	}
	in.bytes += uint64(len(msg))
	in.done()
	return msg, nil
}

// readBody moves what has arrived of the current message to p.
func (in *In) readBody(p []byte) (n int) {
	for p = p[:min(len(p), in.left)]; n < len(p) && len(in.pieces) > 0; {
		k := copy(p[n:], in.pieces[0])
		in.drop(k)
		n += k
	}
	in.left -= n
	return n
}

// incomplete reports whether something is missing of the message that is being read.
func (in *In) incomplete() bool { return in.body && in.left > int(in.next-in.consumed) }

// Lacks returns how many bytes the current message needs beside the window. A message of up to a
// quarter of the window needs none: the peer always has credit for half of it, and a frame has another
// quarter at most.
func (in *In) Lacks() int {
	if in.Stopped || in.Room || !in.incomplete() || in.left <= in.Window/4 {
		return 0
	}
	return in.left
}

// Read copies what has arrived of message bodies to p; 0 when nothing has, io.EOF after
// the last.
func (in *In) Read(p []byte) (n int, err error) {
	for n < len(p) {
		if err := in.begin(); n > 0 && err == io.EOF {
			break
		} else if err != nil || !in.body {
			return n, err
		}
		moved := copy(p[n:], in.Part) // of a recv that was given up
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

// begin reads the length of the next message, as far as it has arrived. io.EOF says
// that there is none.
func (in *In) begin() error {
	for !in.body {
		if len(in.pieces) == 0 {
			switch {
			case !in.ends || in.consumed < in.end:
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
		in.body, in.left = true, int(in.length)
	}
	if in.left > 0 && in.ends && in.consumed == in.end {
		return errCutShort
	}
	return nil
}

// done ends a message.
func (in *In) done() {
	in.messages++
	in.length, in.shift, in.body, in.left, in.Part, in.Room = 0, 0, false, 0, nil, false
}

// drop takes n bytes off the first piece.
func (in *In) drop(n int) {
	in.consumed += uint64(n)
	if in.pieces[0] = in.pieces[0][n:]; len(in.pieces[0]) == 0 {
		in.pieces[0], in.pieces = nil, in.pieces[1:]
	}
}

// Stop says that nothing more will be read, and forgets what is there.
func (in *In) Stop() {
	in.Stopped, in.Room = true, false
	in.pieces, in.early, in.Part = nil, nil, nil
}

// Credit is what the peer is to be told.
func (in *In) Credit() codec.StreamCredit {
	return codec.StreamCredit{Stopped: in.Stopped, Consumed: in.consumed, Limit: in.consumed + uint64(in.Window), Bytes: in.bytes, Messages: in.messages}
}

// TakeWindowUpdate is credit, and notes that the peer will know: it is in what is repeated
// until it has arrived. An answer is, as long as its frame is new. That to a frame that
// has come before is not, as the peer may have had one and wait for no other.
func (in *In) TakeWindowUpdate() codec.StreamCredit {
	c := in.Credit()
	in.advertised, in.advertisedEnd = c.Limit, in.Stopped || in.AllRead()
	return c
}

// AckCredit is what is said to the frame that was accepted last.
func (in *In) AckCredit() codec.StreamCredit {
	if in.Fresh {
		return in.TakeWindowUpdate()
	}
	return in.Credit()
}

// NeedsWindowUpdate reports whether the peer should be told, though it did not ask: it may be
// waiting for room, or for the end.
func (in *In) NeedsWindowUpdate() bool {
	return !in.advertisedEnd && (in.Stopped || in.AllRead()) ||
		!in.Stopped && !in.ends && in.consumed+uint64(in.Window)-in.advertised >= uint64(in.Window+1)/2
}

// AllRead reports whether all was read.
func (in *In) AllRead() bool { return in.ends && in.consumed == in.end }

// Over reports whether no wanted data is still to come.
func (in *In) Over() bool { return in.AllRead() || in.Stopped && in.ends }

// Waiting is what has arrived in the window and was not read, in bytes.
func (in *In) Waiting() (bytes int) {
	for i := range in.early {
		bytes += len(in.early[i].data)
	}
	if in.Stopped {
		return bytes
	}
	return bytes + int(in.next-in.consumed)
}
