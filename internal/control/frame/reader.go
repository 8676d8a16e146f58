package frame

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"math"

	"github.com/parley-mesh/parley/internal/control/api"
)

// Sizes of a Reader's buffer, in bytes. The buffer grows to fit a larger frame, and up to bulkBuffer while reads keep
// filling it.
const (
	minBuffer  = 16 << 10
	bulkBuffer = 256 << 10
)

// SmallFrame is the buffer size, in bytes, that a Reader may always use, regardless of its Gate.
const SmallFrame = 32 << 10

// A Gate limits a Reader's memory, and is called before each read. Its argument has is the number of bytes buffered for
// the current line or raw body, and most is the largest size that the line or body could reach. The Gate returns how
// many bytes the Reader may buffer, which must be greater than has. A Gate may block, and an error from it stops the
// Reader.
type Gate func(has, most int) (allowed int, err error)

// LineNeeds returns the "most" argument of a Gate for a line of at least n bytes.
func LineNeeds(n int) int {
	if n > SmallFrame {
		return MaxLine + 1
	}
	return n
}

var errLongLine = fmt.Errorf("a frame's line is longer than %d bytes", MaxLine)

// Reader reads frames from a byte stream. It reads from its source only when no complete frame is buffered, so the
// source's Read is a good place for the caller to flush its output.
type Reader struct {
	source io.Reader
	gate   Gate // may be nil
	buf    []byte
	unread []byte // a subslice of buf
	filled bool   // the latest read filled the buffer

	client parserPair[clientParser]
	agent  parserPair[agentParser]
}

func NewReader(source io.Reader) *Reader { return &Reader{source: source} }

// NewGatedReader is like NewReader, but limits the Reader's memory with gate, for a caller that has thousands of
// Readers. gate may be nil.
func NewGatedReader(source io.Reader, gate Gate) *Reader { return &Reader{source: source, gate: gate} }

// Buffered returns the number of bytes that were read from the source and belong to later frames.
func (r *Reader) Buffered() int { return len(r.unread) }

func (r *Reader) Trim() {
	if len(r.buf) > SmallFrame && len(r.unread) <= SmallFrame {
		r.buf = make([]byte, max(len(r.unread), minBuffer))
		r.unread = r.buf[:copy(r.buf, r.unread)]
		r.filled = false
	}
}

// ReadClient reads a client's next frame. f.Body is valid until the next call.
//
// An *api.Fault reports an invalid frame; f's Type, Ref and Seq are still set if they could be read. The caller may
// continue reading unless the error is a [BrokenError]. Any other error comes from the source.
func (r *Reader) ReadClient(f *FromClient) (err error) {
	size, invalid := r.readHead(f)
	if size == noSize {
		return invalid
	}
	if invalid == nil && size > api.MaxMessage {
		invalid = tooLarge(size)
	}
	if invalid == nil {
		f.Body, err = r.raw(int(size))
		return err
	}
	if err := r.skipRaw(size); err != nil {
		return err
	}
	return invalid
}

// readHead reads and parses the next line. If the source fails, size is noSize.
func (r *Reader) readHead(f *FromClient) (size int64, err error) {
	line, err := r.line()
	if err == errLongLine { // finding the next frame would mean reading a line of any length
		err = BrokenError{api.NewFault(api.CodeTooLarge, "", fmt.Sprintf("%v; a body can be up to %d bytes", err, api.MaxMessage), nil)}
	}
	if err != nil {
		*f = FromClient{}
		return noSize, err
	}
	return r.client.choose(line, `{"type":"answer"`).parse(line, f)
}

func (r *Reader) line() ([]byte, error) {
	for searched := 0; ; {
		i := bytes.IndexByte(r.unread[searched:], '\n')
		if i < 0 && len(r.unread) > MaxLine || searched+i > MaxLine {
			return nil, errLongLine
		}
		if i < 0 {
			searched = len(r.unread)
			if err := r.fill(searched+1, LineNeeds(searched+1)); err != nil {
				return nil, err
			}
			continue
		}
		line := r.unread[:searched+i]
		r.unread, searched = r.unread[len(line)+1:], 0
		if last := len(line) - 1; last >= 0 && line[last] == '\r' {
			line = line[:last]
		}
		if len(line) > 0 {
			return line, nil
		}
	}
}

func (r *Reader) raw(size int) ([]byte, error) {
	if err := r.fill(size+1, size+1); err != nil {
		return nil, err
	}
	if r.unread[size] != '\n' {
		return nil, BrokenError{usage("no newline follows the raw body; size must be its length in bytes, not characters")}
	}
	body := r.unread[:size:size]
	r.unread = r.unread[size+1:]
	return body, nil
}

func (r *Reader) skipRaw(size int64) error {
	for size > int64(len(r.unread)) {
		size -= int64(len(r.unread))
		r.unread = nil
		if err := r.fill(1, 1); err != nil {
			return err
		}
	}
	_, err := r.raw(int(size))
	return err
}

// fill reads until at least n unread bytes are buffered. most is the maximum that the current frame could need.
func (r *Reader) fill(n, most int) error {
	for len(r.unread) < n {
		largest := math.MaxInt
		if r.gate != nil {
			allowed, err := r.gate(len(r.unread), most)
			if err != nil {
				return err
			}
			largest = max(allowed, SmallFrame)
		}
		r.grow(min(n, largest), largest)
		free := r.unread[len(r.unread):cap(r.unread)]
		got, err := r.source.Read(free)
		r.unread = r.unread[:len(r.unread)+got]
		r.filled = got == len(free)
		if got == 0 && errors.Is(err, io.EOF) && len(r.unread) > 0 {
			return io.ErrUnexpectedEOF
		}
		if got == 0 && err != nil {
			return err
		}
	}
	return nil
}

func (r *Reader) grow(n, largest int) {
	size := max(len(r.buf), minBuffer)
	if r.filled && size < bulkBuffer {
		size *= 2
	}
	for size < n {
		size *= 2
	}
	size = min(size, largest)
	switch {
	case size > len(r.buf):
		r.buf = make([]byte, size)
	case len(r.unread) > 0 && (cap(r.unread) == len(r.buf) || cap(r.unread) >= n+len(r.buf)/2):
		return
	}
	r.unread = r.buf[:copy(r.buf, r.unread)]
}
