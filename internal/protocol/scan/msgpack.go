package scan

import "fmt"

// A MsgpackType is a family of msgpack formats.
type MsgpackType string

const (
	MsgpackUint     MsgpackType = "an integer"
	MsgpackNegative MsgpackType = "a negative integer"
	MsgpackString   MsgpackType = "a string"
	MsgpackBytes    MsgpackType = "a byte string"
	MsgpackArray    MsgpackType = "an array"
	MsgpackMap      MsgpackType = "a map"
	MsgpackOther    MsgpackType = "another type"
)

// MsgpackHead reads the header of a msgpack value. n is the value of an integer, the length of an array or map, or
// otherwise the number of bytes that follow.
func (r *Reader) MsgpackHead() (_ MsgpackType, n uint64) {
	switch c := r.Uint(1); {
	case c <= 0x7f:
		return MsgpackUint, c
	case c <= 0x8f:
		return MsgpackMap, c & 0x0f
	case c <= 0x9f:
		return MsgpackArray, c & 0x0f
	case c <= 0xbf:
		return MsgpackString, c & 0x1f
	case c == 0xc1: // never used
		r.Check("", fmt.Errorf("%w: msgpack type %#x", ErrType, c))
	case c <= 0xc3: // nil, false, true
		return MsgpackOther, 0
	case c <= 0xc6:
		return MsgpackBytes, r.Uint(1 << (c - 0xc4))
	case c <= 0xc9: // ext
		return MsgpackOther, r.timestamp(r.Uint(1 << (c - 0xc7)))
	case c <= 0xcb: // float
		return MsgpackOther, 4 << (c - 0xca)
	case c <= 0xcf:
		return MsgpackUint, r.Uint(1 << (c - 0xcc))
	case c <= 0xd3: // int
		size := uint64(1) << (c - 0xd0)
		if n = r.Uint(size); n>>(8*size-1) == 0 {
			return MsgpackUint, n
		}
	case c <= 0xd8: // fixext
		return MsgpackOther, r.timestamp(1 << (c - 0xd4))
	case c <= 0xdb:
		return MsgpackString, r.Uint(1 << (c - 0xd9))
	case c <= 0xdd:
		return MsgpackArray, r.Uint(2 << (c - 0xdc))
	case c <= 0xdf:
		return MsgpackMap, r.Uint(2 << (c - 0xde))
	}
	return MsgpackNegative, 0
}

func (r *Reader) timestamp(size uint64) uint64 {
	if c := int8(r.Uint(1)); c != -1 || size != 4 && size != 8 && size != 12 {
		r.Check("", fmt.Errorf("%w: extension %d of %d bytes, only timestamps are known", ErrType, c, size))
	}
	return size
}

func (r *Reader) Msgpack(field string, want MsgpackType) uint64 {
	r.Field = field
	got, n := r.MsgpackHead()
	if got != want {
		r.Check("", fmt.Errorf("%w: %s instead of %s", ErrType, got, want))
	}
	return n
}

func (r *Reader) MsgpackString(field string) string {
	return string(r.Bytes(r.Msgpack(field, MsgpackString)))
}

// MsgpackMap reads a map with string keys, calling value to read and validate each value. It returns nil for an empty
// map.
func (r *Reader) MsgpackMap(field string, value func(key string) string) map[string]string {
	n := r.Msgpack(field, MsgpackMap)
	if !r.Has(n, "entries", 2) { // each key and value takes at least one byte
		return nil
	}
	m := make(map[string]string, n)
	for ; n > 0 && r.Err == nil; n-- {
		key := r.MsgpackString(field)
		if _, found := m[key]; found {
			r.Check("", fmt.Errorf("%w %q", ErrDuplicate, key))
		}
		m[key] = value(key)
	}
	return m
}
