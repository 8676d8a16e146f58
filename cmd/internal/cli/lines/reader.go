package lines

import (
	"bytes"
	"errors"
	"io"
)

const readSize = 64 << 10

const utf8BOM = "\ufeff"

// errUTF16 rejects UTF-16 input, which would be sent with a NUL in every second byte.
var errUTF16 = errors.New(`it is UTF-16, as produced by Windows PowerShell; save it as UTF-8, or pipe it through "iconv -f UTF-16 -t UTF-8"`)

type line struct {
	body []byte // nil if the line is over the limit
	size int64
}

// reader splits its source into lines. A line ends with LF, CRLF or the end of the input, and may contain any other
// bytes. A leading byte order mark is dropped.
type reader struct {
	source io.Reader
	limit  int // maximum line length in bytes

	buf     []byte
	begun   bool   // the start of the input was checked for a byte order mark
	rest    []byte // the incomplete last line
	skipped int64  // bytes dropped from the start of an oversized line
}

// read calls Read once, and returns the lines that are now complete. Later calls do not overwrite them. It may return
// lines together with an error, which is io.EOF at the end of the input.
func (r *reader) read() (lines []line, err error) {
	if r.buf == nil {
		r.buf = make([]byte, readSize)
	}
	n, err := r.source.Read(r.buf)
	searched := len(r.rest)
	r.rest = append(r.rest, r.buf[:n]...)
	if !r.begun {
		if err == nil && mayBecomeMark(r.rest) {
			return nil, nil
		}
		if bytes.HasPrefix(r.rest, []byte("\xff\xfe")) || bytes.HasPrefix(r.rest, []byte("\xfe\xff")) {
			return nil, errUTF16
		}
		r.rest = bytes.TrimPrefix(r.rest, []byte(utf8BOM))
		r.begun, searched = true, 0
	}

	lines = make([]line, 0, bytes.Count(r.rest[searched:], []byte("\n")))
	for {
		i := bytes.IndexByte(r.rest[searched:], '\n')
		if i < 0 {
			break
		}
		end := searched + i
		lines = append(lines, r.finish(bytes.TrimSuffix(r.rest[:end], []byte("\r"))))
		r.rest, searched = r.rest[end+1:], 0
	}
	// After any error other than EOF, the rest may be a truncated line, which must not be sent.
	if err == io.EOF && len(r.rest) > 0 {
		lines = append(lines, r.finish(r.rest))
		r.rest = nil
	}
	// Keep the last byte, because it may be the CR of a CRLF.
	if last := len(r.rest) - 1; last > r.limit {
		r.skipped += int64(last)
		r.rest = r.rest[last:]
	}
	return lines, err
}

func (r *reader) finish(body []byte) line {
	l := line{size: r.skipped + int64(len(body))}
	if l.size <= int64(r.limit) {
		l.body = body[:len(body):len(body)]
	}
	r.skipped = 0
	return l
}

func mayBecomeMark(start []byte) bool {
	for _, mark := range []string{utf8BOM, "\xff\xfe", "\xfe\xff"} {
		if len(start) < len(mark) && mark[:len(start)] == string(start) {
			return true
		}
	}
	return false
}

type batch struct {
	lines []line
	err   error
}

func (r *reader) feed(skip int64, out chan<- batch, done <-chan struct{}) {
	for {
		lines, err := r.read()
		skipped := min(skip, int64(len(lines)))
		skip -= skipped
		select {
		case out <- batch{lines[skipped:], err}:
		case <-done:
			return
		}
		if err != nil {
			return
		}
	}
}
