// Package scan reads untrusted binary input, for the wire formats and the msgpack codec.
package scan

import (
	"cmp"
	"encoding/binary"
	"fmt"
)

// A Reader decodes untrusted bytes field by field. Its first error is sticky: all later reads return zero, so a
// parser checks for errors only once, by calling End.
type Reader struct {
	Input       []byte // the unread input
	What, Field string // the format and the current field, for a FormatError
	Err         error
}

// End returns the first error. Input that is still unread is one.
func (r *Reader) End() error {
	if r.Field = ""; len(r.Input) > 0 {
		r.Check("", fmt.Errorf("%w: %d after the end", ErrTrailing, len(r.Input)))
	}
	return r.Err
}

// Check records err as r's error, unless err is nil or r has already failed. An empty field defaults to r.Field.
func (r *Reader) Check(field string, err error) {
	if err != nil && r.Err == nil {
		r.Input, r.Err = nil, &FormatError{What: r.What, Field: cmp.Or(field, r.Field), Err: err}
	}
}

// Bytes returns the next n bytes of the input, without spare capacity. It returns nil if n is 0 or r has failed.
func (r *Reader) Bytes(n uint64) (b []byte) {
	if n > uint64(len(r.Input)) && r.Err == nil {
		r.Check("", fmt.Errorf("%w: %d bytes left of %d", ErrTruncated, len(r.Input), n))
	} else if n > 0 && r.Err == nil {
		b, r.Input = r.Input[:n:n], r.Input[n:]
	}
	return b
}

// Has reports whether n is nonzero and the remaining input can hold n items of at least size bytes each. It records
// an error if the input is too short. Parsers call it before they allocate memory for an untrusted count.
func (r *Reader) Has(n uint64, unit string, size uint64) bool {
	if n*size > uint64(len(r.Input)) && r.Err == nil {
		r.Check("", fmt.Errorf("%w: %d %s in %d bytes", ErrTruncated, n, unit, len(r.Input)))
	}
	return n > 0 && r.Err == nil
}

func (r *Reader) Rest() []byte { return r.Bytes(uint64(len(r.Input))) }

func (r *Reader) Uint(size uint64) (n uint64) {
	for _, c := range r.Bytes(size) {
		n = n<<8 | uint64(c)
	}
	return n
}

func (r *Reader) Uvarint() uint64 {
	n, size := binary.Uvarint(r.Input)
	if size <= 0 {
		r.Check("", ErrTruncated)
		return 0
	}
	r.Input = r.Input[size:]
	return n
}

// ShortText reads a string with a 1-byte length prefix. The caller validates it.
func (r *Reader) ShortText() string { return string(r.Bytes(r.Uint(1))) }

func (r *Reader) AtMost(field string, n uint64, limit int) {
	if n > uint64(limit) {
		r.Check(field, fmt.Errorf("%d is over the limit of %d", n, limit))
	}
}

func (r *Reader) ID() (id [16]byte) {
	copy(id[:], r.Bytes(16))
	return id
}

func (r *Reader) Flags(field string, value, known uint64) uint64 {
	if value&^known != 0 {
		r.Check(field, fmt.Errorf("%w %#x", ErrFlags, value))
	}
	return value
}

func (r *Reader) Reserved(size uint64) { r.Flags("reserved", r.Uint(size), 0) }
