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
	size int64  // for a line over the limit, the limit plus one
}

// reader splits its source into lines. A line ends with LF, CRLF or the end of the input, and may contain any other
// bytes. A leading byte order mark is dropped.
type reader struct {
	source io.Reader
	limit  int // maximum line length in bytes

	buf      []byte
	begun    bool   // the start of the input was checked for a byte order mark
	rest     []byte // the incomplete last line
	skipping bool   // the incomplete last line is oversized, and was already returned
}

// read calls Read once, and returns the lines that are now complete or known to be oversized. Later calls do not
// overwrite them. It may return lines together with an error, which is io.EOF at the end of the input.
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
		if !r.skipping {
			lines = append(lines, r.finish(bytes.TrimSuffix(r.rest[:end], []byte("\r"))))
		}
		r.rest, searched, r.skipping = r.rest[end+1:], 0, false
	}
	switch {
	case r.skipping:
		r.rest = nil
	case len(bytes.TrimSuffix(r.rest, []byte("\r"))) > r.limit: // a final CR may be the start of a CRLF
		lines = append(lines, r.finish(r.rest))
		r.rest, r.skipping = nil, true
	case err == io.EOF && len(r.rest) > 0: // after any other error, the rest may be truncated and must not be sent
		lines = append(lines, r.finish(r.rest))
		r.rest = nil
	}
	return lines, err
}

func (r *reader) finish(body []byte) line {
	if len(body) > r.limit {
		return line{size: int64(r.limit) + 1}
	}
	return line{body: body[:len(body):len(body)], size: int64(len(body))}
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
