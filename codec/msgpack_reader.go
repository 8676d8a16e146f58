package codec

import "fmt"

// A msgpackType is a family of msgpack formats.
type msgpackType string

const (
	mpUint     msgpackType = "an integer"
	mpNegative msgpackType = "a negative integer"
	mpString   msgpackType = "a string"
	mpBytes    msgpackType = "a byte string"
	mpArray    msgpackType = "an array"
	mpMap      msgpackType = "a map"
	mpOther    msgpackType = "another type"
)

// msgpackHead reads the header of a msgpack value. n is the value of an integer, the length of an array or map, or
// otherwise the number of bytes that follow.
func (r *reader) msgpackHead() (_ msgpackType, n uint64) {
	switch c := r.uint(1); {
	case c <= 0x7f:
		return mpUint, c
	case c <= 0x8f:
		return mpMap, c & 0x0f
	case c <= 0x9f:
		return mpArray, c & 0x0f
	case c <= 0xbf:
		return mpString, c & 0x1f
	case c == 0xc1: // never used
		r.check("", fmt.Errorf("%w: msgpack type %#x", ErrType, c))
	case c <= 0xc3: // nil, false, true
		return mpOther, 0
	case c <= 0xc6:
		return mpBytes, r.uint(1 << (c - 0xc4))
	case c <= 0xc9: // ext
		return mpOther, r.timestamp(r.uint(1 << (c - 0xc7)))
	case c <= 0xcb: // float
		return mpOther, 4 << (c - 0xca)
	case c <= 0xcf:
		return mpUint, r.uint(1 << (c - 0xcc))
	case c <= 0xd3: // int
		size := uint64(1) << (c - 0xd0)
		if n = r.uint(size); n>>(8*size-1) == 0 {
			return mpUint, n
		}
	case c <= 0xd8: // fixext
		return mpOther, r.timestamp(1 << (c - 0xd4))
	case c <= 0xdb:
		return mpString, r.uint(1 << (c - 0xd9))
	case c <= 0xdd:
		return mpArray, r.uint(2 << (c - 0xdc))
	case c <= 0xdf:
		return mpMap, r.uint(2 << (c - 0xde))
	}
	return mpNegative, 0
}

func (r *reader) timestamp(size uint64) uint64 {
	if c := int8(r.uint(1)); c != -1 || size != 4 && size != 8 && size != 12 {
		r.check("", fmt.Errorf("%w: extension %d of %d bytes, only timestamps are known", ErrType, c, size))
	}
	return size
}

func (r *reader) msgpack(field string, want msgpackType) uint64 {
	r.field = field
	got, n := r.msgpackHead()
	if got != want {
		r.check("", fmt.Errorf("%w: %s instead of %s", ErrType, got, want))
	}
	return n
}

func (r *reader) msgpackString(field string) string {
	return string(r.bytes(r.msgpack(field, mpString)))
}

// msgpackMap reads a map with string keys, calling value to read and validate each value. It returns nil for an empty
// map.
func (r *reader) msgpackMap(field string, value func(key string) string) map[string]string {
	n := r.msgpack(field, mpMap)
	if !r.has(n, "entries", 2) { // each key and value takes at least one byte
		return nil
	}
	m := make(map[string]string, n)
	for ; n > 0 && r.err == nil; n-- {
		key := r.msgpackString(field)
		if _, found := m[key]; found {
			r.check("", fmt.Errorf("%w %q", ErrDuplicate, key))
		}
		m[key] = value(key)
	}
	return m
}

const maxMsgpackDepth = 100

// scanMsgpack checks that b is exactly one well-formed value that suits the given shape, without decoding it. A decoder
// can then trust the lengths in b.
func scanMsgpack(b []byte, into *shape) error {
	r := reader{b: b, what: "msgpack"}
	if r.has(1, "values", 1) {
		r.skipMsgpack(into, 0)
	}
	_, err := parsed(&r, 0)
	return err
}

// skipMsgpack skips one value, and returns its content if it is a string. The input must not be empty.
func (r *reader) skipMsgpack(into *shape, depth int) (text []byte) {
	if into = into.target(); into != nil {
		if err := into.checkInput(r.b); err != nil {
			r.b, r.err = nil, err
		}
	}
	if depth > maxMsgpackDepth {
		r.check("", fmt.Errorf("nested more than %d deep", maxMsgpackDepth))
	}
	kind, n := r.msgpackHead()
	switch kind {
	case mpString, mpBytes, mpOther:
		return r.bytes(n)
	case mpMap:
		n *= 2
		fallthrough
	case mpArray:
		for i := uint64(0); r.has(n-i, "values", 1); i++ {
			text = r.skipMsgpack(into.child(kind, i, text), depth+1)
		}
	}
	return nil
}
