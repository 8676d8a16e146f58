package frame

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"math"

	"github.com/parley-mesh/parley/internal/control/api"
)

// Sizes of a Reader's buffer, in bytes. It grows for a larger frame, and while reads fill it.
const (
	minBuffer  = 16 << 10
	bulkBuffer = 256 << 10
)

// SmallFrame is the size of the buffer that a Reader with a Gate may have at any time, in bytes.
const SmallFrame = 32 << 10

// Gate is called before each read, with the bytes that a line or raw body has so far, and the most that it needs.
// It returns how many it may have, which is more than it has. It may wait, and its error ends the reading.
type Gate func(has, most int) (allowed int, err error)

// LineNeeds returns the most to tell a Gate for a line that has at least n bytes.
func LineNeeds(n int) int {
	if n > SmallFrame {
		return MaxLine + 1
	}
	return n
}

// maxSkippedLine is the length at which a line counts as endless, in bytes.
const maxSkippedLine = 64 << 20

var errLongLine = fmt.Errorf("a frame's line is longer than %d bytes", MaxLine)

// Reader cuts frames from a stream. It reads its source only when it has no whole frame left,
// which is the moment for its caller to flush what it has written.
type Reader struct {
	source io.Reader
	gate   Gate // may be nil
	buf    []byte
	unread []byte // a part of buf
	filled bool   // by the latest read

	scanner  scanner
	lastLine lineCache
}

// NewReader returns a Reader of source.
func NewReader(source io.Reader) *Reader { return &Reader{source: source} }

// NewGatedReader is NewReader for a caller that has thousands of Readers, and bounds their memory. gate may be nil.
func NewGatedReader(source io.Reader, gate Gate) *Reader { return &Reader{source: source, gate: gate} }

// Buffered returns the number of bytes that were read from the source and belong to later frames.
func (r *Reader) Buffered() int { return len(r.unread) }

// Trim frees the buffer of a large frame, unless much of it is unread.
func (r *Reader) Trim() {
	if len(r.buf) > SmallFrame && len(r.unread) <= SmallFrame {
		r.buf = make([]byte, max(len(r.unread), minBuffer))
		r.unread = r.buf[:copy(r.buf, r.unread)]
		r.filled = false
	}
}

// ReadClient reads a client's next frame. f.Body is valid until the next call.
//
// An *api.Fault reports a wrong frame, of which f has the Type, Ref and Seq that were readable. Reading may
// go on unless it is a [BrokenError]. Any other error is that of the source.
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

// readHead is parse for the next line. With an error of the source, the size is noSize.
func (r *Reader) readHead(f *FromClient) (size int64, err error) {
	line, err := r.line()
	if err == errLongLine {
		return r.skipLongLine(f)
	}
	if err != nil {
		*f = FromClient{}
		return noSize, err
	}
	if size, ok := r.scanner.scan(line, f); ok {
		return size, nil
	}
	return parse(line, f)
}

// skipLongLine is readHead for a line of more than MaxLine bytes, which it does not hold in memory.
func (r *Reader) skipLongLine(f *FromClient) (size int64, err error) {
	why := api.NewFault(api.CodeTooLarge, "", fmt.Sprintf("%v; a body can be up to %d bytes", errLongLine, api.MaxMessage), nil)
	var s skimmer
	for skipped := 0; s.state != skimLost && skipped < maxSkippedLine; {
		if err := r.fill(1, 1); err != nil {
			*f = FromClient{}
			return noSize, err
		}
		piece, rest, isLast := bytes.Cut(r.unread, []byte{'\n'})
		s.write(piece)
		skipped += len(piece)
		r.unread = rest
		if isLast {
			return s.reject(f, why)
		}
	}
	*f = FromClient{}
	return noSize, BrokenError{why}
}

// line returns the next line that is not empty, without its end.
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

// raw returns a body of that size, and skips its newline.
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

// skipRaw is raw that keeps nothing.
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

// fill reads until n bytes are unread, of a frame that needs so many at most.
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

// grow lets r.unread grow to n bytes, and by a good part of the buffer, which does not grow beyond largest.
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
