package codec

import (
	"fmt"
	"reflect"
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
		r := reader{b: b}
		if kind, n := r.msgpackHead(); (kind == mpString || kind == mpBytes) && n <= maxTimestamp {
			return &FormatError{What: "msgpack", Err: fmt.Errorf("%w: %s instead of a time", ErrType, kind)}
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
func (s *shape) child(container msgpackType, i uint64, key []byte) *shape {
	switch {
	case s == nil:
	case s.t.Kind() == reflect.Map && i%2 == 0:
		return s.key
	case s.t.Kind() != reflect.Struct:
		return s.elem
	case container == mpMap && i%2 == 1:
		return s.byName[string(key)]
	case container == mpArray && i < uint64(len(s.fields)):
		return s.fields[i].shape
	}
	return nil
}
