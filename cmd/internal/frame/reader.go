package frame

import (
	"bytes"
	"errors"
	"fmt"
	"io"

	"github.com/parley-mesh/parley/cmd/internal/api"
)

// Sizes of a Reader's buffer, in bytes. It grows for a larger frame, and while reads fill it.
const (
	minBuffer  = 16 << 10
	bulkBuffer = 256 << 10
)

// Reader cuts frames from a stream. It reads its source only when it has no whole frame left,
// which is the moment for its caller to flush what it has written.
type Reader struct {
	source io.Reader
	buf    []byte
	unread []byte // a part of buf
	filled bool   // by the latest read

	scanner scanner
	repeat  repeat
}

// NewReader returns a Reader of source.
func NewReader(source io.Reader) *Reader { return &Reader{source: source} }

// Buffered returns the number of bytes that were read from the source and belong to later frames.
func (r *Reader) Buffered() int { return len(r.unread) }

// ReadClient reads a client's next frame. f.Body is valid until the next call.
//
// An *api.Fault reports a wrong frame, of which f has the Type, Ref and Seq that were readable. Reading may
// go on unless it is a [BrokenError]. Any other error is that of the source.
func (r *Reader) ReadClient(f *Client) error {
	line, err := r.line()
	if err != nil {
		*f = Client{}
		return err
	}
	size, ok := r.scanner.scan(line, f)
	var wrong error
	if !ok {
		size, wrong = parse(line, f)
	}
	if size == noSize {
		return wrong
	}
	if wrong == nil && size > api.MaxMessage {
		wrong = tooLarge(size)
	}
	if wrong == nil {
		f.Body, err = r.raw(int(size))
		return err
	}
	if err := r.skipRaw(size); err != nil {
		return err
	}
	return wrong
}

// line returns the next line that is not empty, without its end.
func (r *Reader) line() ([]byte, error) {
	for searched := 0; ; {
		i := bytes.IndexByte(r.unread[searched:], '\n')
		if i < 0 && len(r.unread) > MaxLine || searched+i > MaxLine {
			return nil, BrokenError{api.NewFault(api.CodeTooLarge, "", fmt.Sprintf(
				"the line of a frame has more than %d bytes; send a large body raw, with size", MaxLine), nil)}
		}
		if i < 0 {
			searched = len(r.unread)
			if err := r.fill(searched + 1); err != nil {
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
	if err := r.fill(size + 1); err != nil {
		return nil, err
	}
	if r.unread[size] != '\n' {
		return nil, BrokenError{usage("no newline follows a raw body; size must count its bytes, not its characters")}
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
		if err := r.fill(1); err != nil {
			return err
		}
	}
	_, err := r.raw(int(size))
	return err
}

// fill reads until n bytes are unread.
func (r *Reader) fill(n int) error {
	for len(r.unread) < n {
		r.makeRoom(n)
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

// makeRoom lets r.unread grow to n bytes, and by a good part of the buffer.
func (r *Reader) makeRoom(n int) {
	size := max(len(r.buf), minBuffer)
	if r.filled && size < bulkBuffer {
		size *= 2
	}
	for size < n {
		size *= 2
	}
	switch {
	case size > len(r.buf):
		r.buf = make([]byte, size)
	case len(r.unread) > 0 && (cap(r.unread) == len(r.buf) || cap(r.unread) >= n+len(r.buf)/2):
		return
	}
	r.unread = r.buf[:copy(r.buf, r.unread)]
}
