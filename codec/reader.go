package codec

import (
	"cmp"
	"encoding/binary"
	"fmt"
)

// A reader decodes untrusted bytes field by field. Its first error is sticky: all later reads return zero, so a
// parser checks for errors only once, by calling parsed at the end.
type reader struct {
	b           []byte // the unread input
	what, field string // the format and the current field, for a FormatError
	err         error
}

func newReader(what string, b []byte) reader {
	r := reader{b: b, what: what}
	r.version(r.uint(1))
	return r
}

func parsed[T any](r *reader, v T) (zero T, _ error) {
	if r.field = ""; len(r.b) > 0 {
		r.check("", fmt.Errorf("%w: %d after the end", ErrTrailing, len(r.b)))
	}
	if r.err != nil {
		return zero, r.err
	}
	return v, nil
}

// check records err as r's error, unless err is nil or r has already failed. An empty field defaults to r.field.
func (r *reader) check(field string, err error) {
	if err != nil && r.err == nil {
		r.b, r.err = nil, &FormatError{What: r.what, Field: cmp.Or(field, r.field), Err: err}
	}
}

func (r *reader) version(v uint64) {
	if v != Version && r.err == nil {
		r.b, r.err = nil, &VersionError{What: r.what, Version: v}
	}
}

// bytes returns the next n bytes of the input, without spare capacity. It returns nil if n is 0 or r has failed.
func (r *reader) bytes(n uint64) (b []byte) {
	if n > uint64(len(r.b)) && r.err == nil {
		r.check("", fmt.Errorf("%w: %d bytes left of %d", ErrTruncated, len(r.b), n))
	} else if n > 0 && r.err == nil {
		b, r.b = r.b[:n:n], r.b[n:]
	}
	return b
}

// has reports whether n is nonzero and the remaining input can hold n items of at least size bytes each. It records
// an error if the input is too short. Parsers call it before they allocate memory for an untrusted count.
func (r *reader) has(n uint64, unit string, size uint64) bool {
	if n*size > uint64(len(r.b)) && r.err == nil {
		r.check("", fmt.Errorf("%w: %d %s in %d bytes", ErrTruncated, n, unit, len(r.b)))
	}
	return n > 0 && r.err == nil
}

func (r *reader) rest() []byte { return r.bytes(uint64(len(r.b))) }

func (r *reader) uint(size uint64) (n uint64) {
	for _, c := range r.bytes(size) {
		n = n<<8 | uint64(c)
	}
	return n
}

func (r *reader) uvarint() uint64 {
	n, size := binary.Uvarint(r.b)
	if size <= 0 {
		r.check("", ErrTruncated)
		return 0
	}
	r.b = r.b[size:]
	return n
}

// shortText reads a string with a 1-byte length prefix. The caller validates it.
func (r *reader) shortText() string { return string(r.bytes(r.uint(1))) }

func (r *reader) atMost(field string, n uint64, limit int) {
	if n > uint64(limit) {
		r.check(field, fmt.Errorf("%d is over the limit of %d", n, limit))
	}
}

func (r *reader) id() (id [16]byte) {
	copy(id[:], r.bytes(16))
	return id
}

func (r *reader) flags(field string, value, known uint64) uint64 {
	if value&^known != 0 {
		r.check(field, fmt.Errorf("%w %#x", ErrFlags, value))
	}
	return value
}

func (r *reader) reserved(size uint64) { r.flags("reserved", r.uint(size), 0) }

func (r *reader) text(n uint64) string {
	if n > MaxText {
		r.check("text", &LimitError{What: "text", Size: int(n), Limit: MaxText})
	}
	s := string(r.bytes(n))
	if !isCleanText(s) {
		r.check("text", errText)
	}
	return s
}
