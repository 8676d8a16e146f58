package codec

import (
	"fmt"
	"reflect"

	"github.com/parley-mesh/parley/internal/protocol/scan"
)

// maxValueDepth stops check at a value that contains itself.
const maxValueDepth = 10 * maxMsgpackDepth

// check returns an error if go-msgpack would drop any part of v, whose shape is s.
func (s *shape) check(v reflect.Value, depth int) (err error) {
	if s == nil || !v.IsValid() {
		return nil
	}
	if depth++; depth > maxValueDepth {
		return fmt.Errorf("a %v contains itself or is nested too deeply", s.t)
	}
	if s.isOpaque && (v.Kind() == reflect.Struct || !v.IsZero()) {
		return s.typeError()
	}
	switch v.Kind() {
	case reflect.Interface:
		if !v.IsNil() {
			return shapeOf(v.Elem().Type()).check(v.Elem(), depth)
		}
	case reflect.Pointer:
		return s.elem.check(v.Elem(), depth)
	case reflect.Slice, reflect.Array:
		for i := 0; i < v.Len() && err == nil; i++ {
			err = s.elem.check(v.Index(i), depth)
		}
	case reflect.Map:
		for entries := v.MapRange(); err == nil && entries.Next(); {
			if s.key != nil { // Key allocates
				err = s.key.check(entries.Key(), depth)
			}
			if err == nil {
				err = s.elem.check(entries.Value(), depth)
			}
		}
	case reflect.Struct:
		return s.checkFields(v, depth)
	}
	return err
}

func (s *shape) checkFields(v reflect.Value, depth int) error {
	for _, index := range s.dropped {
		if field, err := v.FieldByIndexErr(index); err == nil && !field.IsZero() {
			return s.typeError()
		}
	}
	for _, f := range s.fields {
		if f.shape == nil {
			continue
		}
		field, _ := v.FieldByIndexErr(f.index) // invalid behind a nil embedded pointer
		if err := f.shape.check(field, depth); err != nil {
			return err
		}
	}
	return nil
}

func (s *shape) typeError() error {
	return &TypeError{Codec: "msgpack", Type: s.t.String(),
		Allowed: "basic types, times, slices, maps, structs whose data is in exported fields, and types with their own MarshalBinary and UnmarshalBinary methods"}
}

// checkInput returns an error if go-msgpack would misread the value at the start of b when it decodes into s.
func (s *shape) checkInput(b []byte) error {
	if b[0] == 0xc0 { // nil
		return nil
	}
	if s.isOpaque {
		return s.typeError()
	}
	if s.t == timeType {
		// go-msgpack accepts the longer output of Time.MarshalBinary, and takes shorter strings for timestamps.
		const maxTimestamp = 12
		r := scan.Reader{Input: b}
		if kind, n := r.MsgpackHead(); (kind == scan.MsgpackString || kind == scan.MsgpackBytes) && n <= maxTimestamp {
			return &scan.FormatError{What: "msgpack", Err: fmt.Errorf("%w: %s instead of a time", scan.ErrType, kind)}
		}
	}
	return nil
}

// target returns the shape that s points to.
func (s *shape) target() *shape {
	for range maxMsgpackDepth { // a pointer type can refer to itself
		if s == nil || s.t.Kind() != reflect.Pointer {
			break
		}
		s = s.elem
	}
	return s
}

// child returns the shape for the i-th value in an array or map, in which keys count as values. key is the previous
// value, if that was a string.
func (s *shape) child(container scan.MsgpackType, i uint64, key []byte) *shape {
	switch {
	case s == nil:
	case s.t.Kind() == reflect.Map && i%2 == 0:
		return s.key
	case s.t.Kind() != reflect.Struct:
		return s.elem
	case container == scan.MsgpackMap && i%2 == 1:
		return s.byName[string(key)]
	case container == scan.MsgpackArray && i < uint64(len(s.fields)):
		return s.fields[i].shape
	}
	return nil
}

const maxMsgpackDepth = 100

// scanMsgpack checks that b is exactly one well-formed value that suits the given shape, without decoding it. A decoder
// can then trust the lengths in b.
func scanMsgpack(b []byte, into *shape) error {
	r := scan.Reader{Input: b, What: "msgpack"}
	if r.Has(1, "values", 1) {
		skipMsgpack(&r, into, 0)
	}
	return r.End()
}

// skipMsgpack skips one value, and returns its content if it is a string. The input must not be empty.
func skipMsgpack(r *scan.Reader, into *shape, depth int) (text []byte) {
	if into = into.target(); into != nil {
		if err := into.checkInput(r.Input); err != nil {
			r.Input, r.Err = nil, err
		}
	}
	if depth > maxMsgpackDepth {
		r.Check("", fmt.Errorf("nested more than %d deep", maxMsgpackDepth))
	}
	kind, n := r.MsgpackHead()
	switch kind {
	case scan.MsgpackString, scan.MsgpackBytes, scan.MsgpackOther:
		return r.Bytes(n)
	case scan.MsgpackMap:
		n *= 2
		fallthrough
	case scan.MsgpackArray:
		for i := uint64(0); r.Has(n-i, "values", 1); i++ {
			text = skipMsgpack(r, into.child(kind, i, text), depth+1)
		}
	}
	return nil
}
