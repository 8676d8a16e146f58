package wirefmt

import (
	"encoding/binary"
	"errors"
	"fmt"
	"math"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/protocol/scan"
)

// StreamFrame carries data in one direction of a stream, and the credit for the other direction.
// A StreamAck answers it.
type StreamFrame struct {
	ID     codec.ID    // the stream's ID: the instance that opened it, and a random number
	Opener bool        // the frame comes from the side that opened the stream
	Open   bool        // the frame opens the stream; Text is the topic
	Fin    bool        // this direction finishes at Offset+len(Data)
	Fetch  bool        // marks a poll for the peer's next frame; with Open, announces that the opener will poll
	Reset  StreamReset // if not 0, why the stream was reset; Text has details
	// Window, if not 0, requests a window of 2^Window bytes. In a frame without Data, it releases the credit beyond
	// Offset instead.
	Window     uint8
	ToInstance uint64 // the intended instance of the receiver, not 0
	Offset     uint64 // the position of Data in this direction's byte stream
	Sum        uint32 // CRC-32C of the direction from its beginning to the end of Data
	Credit     StreamCredit
	Text       string // only with Open or Reset; at most 4 KiB
	Data       []byte // must be empty with Open or Reset; nil when empty, after ParseStreamFrame
}

// StreamCredit reports how much a receiver has read and how much more it accepts.
type StreamCredit struct {
	Stopped  bool   // the receiver has stopped reading
	Consumed uint64 // offset up to which it has read
	Limit    uint64 // offset up to which it accepts data, at least Consumed
	Bytes    uint64 // body bytes read, without framing
	Messages uint64 // whole messages read
}

// StreamAck answers a StreamFrame.
type StreamAck struct {
	State  StreamState
	Reset  StreamReset // with StreamEnded: why the stream was reset
	Credit StreamCredit
	Text   string // only with StreamEnded; at most 4 KiB
}

// StreamState is the outcome of a frame.
type StreamState uint8

// The values are used on the wire.
const (
	StreamTaken   StreamState = iota // accepted, now or earlier
	StreamFull                       // rejected: beyond the credit
	StreamUnknown                    // the stream does not exist, or no longer exists
	StreamEnded                      // the stream was reset
)

var streamStateNames = [...]string{StreamTaken: "taken", StreamFull: "full", StreamUnknown: "unknown", StreamEnded: "ended"}

// String returns the state in words.
func (s StreamState) String() string { return nameOf(s, streamStateNames[:], "state(%d)") }

// StreamReset describes why a stream was reset.
type StreamReset uint8

// The values are used on the wire.
const (
	StreamResetNone     StreamReset = iota
	StreamResetProgram              // the program aborted the stream
	StreamResetHandler              // the handler failed
	StreamResetPanic                // the handler panicked
	StreamResetProtocol             // an invalid checksum, offset or length
	StreamResetClosing              // the Messenger is closing
)

var streamResetNames = [...]string{
	StreamResetNone: "none", StreamResetProgram: "reset", StreamResetHandler: "handler error",
	StreamResetPanic: "handler panic", StreamResetProtocol: "protocol error", StreamResetClosing: "closing",
}

// String returns the reason in words.
func (r StreamReset) String() string { return nameOf(r, streamResetNames[:], "reset(%d)") }

// StreamOverhead is the size of a StreamFrame's header, in bytes.
const StreamOverhead = 76

var errCredit = errors.New("invalid credit")

const (
	streamOpener  = 1 << 0
	streamOpen    = 1 << 1
	streamFin     = 1 << 2
	streamStopped = 1 << 3 // also used in acks
	streamFetch   = 1 << 4
	streamFlags   = streamFetch | streamOpener | streamOpen | streamFin | streamStopped
)

// AppendHead appends the encoding without the trailing Data, which avoids copying it. The head followed by the
// data forms the frame. On error, dst is returned unchanged. Errors: *FormatError.
func (f *StreamFrame) AppendHead(dst []byte) ([]byte, error) {
	if field, err := f.check(); err != nil {
		return dst, &scan.FormatError{What: "stream frame", Field: field, Err: err}
	}
	flags := flagIf(f.Opener, streamOpener) | flagIf(f.Open, streamOpen) | flagIf(f.Fin, streamFin) |
		flagIf(f.Credit.Stopped, streamStopped) | flagIf(f.Fetch, streamFetch)
	dst = append(dst, Version, flags, byte(f.Reset), f.Window)
	dst = append(dst, f.ID[:]...)
	dst = append64(dst, f.ToInstance, f.Offset)
	dst = binary.BigEndian.AppendUint32(dst, f.Sum)
	return appendStreamTail(dst, f.Credit, f.Text), nil
}

// Append is like AppendHead, but includes Data.
func (f *StreamFrame) Append(dst []byte) ([]byte, error) {
	b, err := f.AppendHead(dst)
	if err != nil {
		return dst, err
	}
	return append(b, f.Data...), nil
}

func (f *StreamFrame) check() (field string, err error) {
	switch {
	case f.ToInstance == 0:
		return "instance", errZero
	case f.Reset > StreamResetClosing:
		return "reset", fmt.Errorf("%w %d", scan.ErrStatus, uint8(f.Reset))
	case f.Window > maxStreamWindow:
		return "window", &codec.LimitError{What: "exponent", Size: int(f.Window), Limit: maxStreamWindow}
	case f.Open && (!f.Opener || f.Fin || f.Reset != StreamResetNone || f.Offset != 0 || f.Sum != 0):
		return "flags", fmt.Errorf("%w combined with open", scan.ErrFlags)
	case f.Reset != StreamResetNone && f.Fin:
		return "flags", fmt.Errorf("%w combined with reset", scan.ErrFlags)
	case (f.Open || f.Reset != StreamResetNone) && len(f.Data) > 0:
		return "data", fmt.Errorf("%w with open or reset", scan.ErrTrailing)
	case !f.Open && f.Reset == StreamResetNone && f.Text != "":
		return "text", fmt.Errorf("%w in a frame that is neither open nor reset", scan.ErrTrailing)
	case f.Offset+uint64(len(f.Data)) < f.Offset || f.Offset > maxStream:
		return "offset", &codec.LimitError{What: "stream", Size: int(min(f.Offset, maxStream, math.MaxInt)), Limit: min(maxStream, math.MaxInt)}
	}
	if f.Open {
		if err := codec.ValidTopic(f.Text); err != nil {
			return "topic", err
		}
	}
	return f.Credit.check()
}

// maxStream bounds the offsets of a stream, so that their sums cannot overflow.
const maxStream = 1 << 62

// maxStreamWindow bounds StreamFrame.Window, so that the window fits an int on all platforms.
const maxStreamWindow = 30

func (c *StreamCredit) check() (field string, err error) {
	if c.Consumed > c.Limit || c.Limit > maxStream || c.Bytes > c.Consumed || c.Messages > c.Consumed {
		return "credit", errCredit
	}
	return "", nil
}

// ParseStreamFrame decodes and validates untrusted input. Data aliases b and has no spare capacity. Errors:
// *VersionError, *FormatError.
func ParseStreamFrame(b []byte) (StreamFrame, error) {
	r := newReader("stream frame", b)
	flags := r.Flags("flags", r.Uint(1), streamFlags)
	f := StreamFrame{Opener: flags&streamOpener != 0, Open: flags&streamOpen != 0, Fin: flags&streamFin != 0, Fetch: flags&streamFetch != 0}
	f.Reset = StreamReset(r.Uint(1))
	f.Window = uint8(r.Uint(1))
	f.ID, f.ToInstance, f.Offset, f.Sum = r.ID(), r.Uint(8), r.Uint(8), uint32(r.Uint(4))
	f.Credit, f.Text = r.streamTail(flags)
	f.Data = r.Rest()
	r.Check(f.check())
	return parsed(&r, f)
}

// Append appends the encoding to dst and returns the extended slice. On error, dst is returned unchanged.
// Errors: *FormatError.
func (a *StreamAck) Append(dst []byte) ([]byte, error) {
	if field, err := a.check(); err != nil {
		return dst, &scan.FormatError{What: "stream ack", Field: field, Err: err}
	}
	dst = append(dst, Version, flagIf(a.Credit.Stopped, streamStopped), byte(a.State), byte(a.Reset))
	return appendStreamTail(dst, a.Credit, a.Text), nil
}

func (a *StreamAck) check() (field string, err error) {
	switch {
	case a.State > StreamEnded:
		return "state", fmt.Errorf("%w %d", scan.ErrStatus, uint8(a.State))
	case a.Reset > StreamResetClosing, (a.State == StreamEnded) != (a.Reset != StreamResetNone):
		return "reset", fmt.Errorf("%w %d", scan.ErrStatus, uint8(a.Reset))
	case a.State != StreamEnded && a.Text != "":
		return "text", fmt.Errorf("%w of a stream that was not reset", scan.ErrTrailing)
	}
	return a.Credit.check()
}

// ParseStreamAck decodes and validates untrusted input. The result does not alias b. Errors: *VersionError,
// *FormatError.
func ParseStreamAck(b []byte) (StreamAck, error) {
	r := newReader("stream ack", b)
	flags := r.Flags("flags", r.Uint(1), streamStopped)
	a := StreamAck{State: StreamState(r.Uint(1)), Reset: StreamReset(r.Uint(1))}
	a.Credit, a.Text = r.streamTail(flags)
	r.Check(a.check())
	return parsed(&r, a)
}

func appendStreamTail(dst []byte, c StreamCredit, text string) []byte {
	text = wireText(text)
	dst = binary.BigEndian.AppendUint16(append64(dst, c.Consumed, c.Limit, c.Bytes, c.Messages), uint16(len(text)))
	return append(append(dst, 0, 0), text...)
}

func (r *reader) streamTail(flags uint64) (StreamCredit, string) {
	c := StreamCredit{Stopped: flags&streamStopped != 0, Consumed: r.Uint(8), Limit: r.Uint(8), Bytes: r.Uint(8), Messages: r.Uint(8)}
	size := r.Uint(2)
	r.Reserved(2)
	return c, r.text(size)
}
