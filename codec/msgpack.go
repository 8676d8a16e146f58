package codec

import (
	"fmt"
	"reflect"

	msgpack "github.com/hashicorp/go-msgpack/v2/codec"
)

// Msgpack is a [Codec] for the current MessagePack specification, implemented with go-msgpack. Strings are
// encoded as str, byte slices as bin, and times with the timestamp extension. Map keys are sorted and integers
// use their shortest form, so equal values produce equal bytes. Struct fields are named by the `codec` tag or,
// if there is none, the `json` tag.
//
// A value decoded into an empty interface becomes a string, []byte, bool, int64, uint64, float64, time.Time,
// []any, map[string]any or nil.
//
// Unmarshal validates a body before decoding it, and does not trust its length fields. It returns an
// error if the body is not exactly one value, contains a length that extends past its end, is nested
// more than 100 levels deep, uses an extension other than the timestamp, or has a string in place of a time.
//
// Memory use is proportional to the size of the body, by a factor that depends on the Go type. It is one byte
// per byte for a []byte or string, but up to a few hundred bytes for each small map in an empty interface.
// Input that does not match the type may use a few hundred KiB before it is rejected. Decode untrusted input
// into a struct.
//
// An integer that overflows its field is an error, with one exception: go-msgpack wraps a value above 2^63-1
// that is decoded into an int64.
type Msgpack struct{}

// Name returns "msgpack".
func (Msgpack) Name() string { return "msgpack" }

// Marshal encodes v. A value that contains itself is an error. If a method of v panics, Marshal and Unmarshal return
// an error.
//
// Marshal uses MarshalBinary methods, but not MarshalText or MarshalJSON. It returns a *TypeError for a value that it
// would lose: a function, a channel, a complex number, or a struct such as big.Int that keeps its data in unexported
// fields. Tag a field with "-" to omit it.
func (Msgpack) Marshal(v any) ([]byte, error) {
	var b []byte
	var err error
	if v != nil {
		err = shapeOf(reflect.TypeOf(v)).check(reflect.ValueOf(v), 0)
	}
	if err == nil {
		err = msgpack.NewEncoderBytes(&b, msgpackHandle).Encode(v)
	}
	if err != nil {
		return nil, fmt.Errorf("encode %T: %w", v, err)
	}
	return b, nil
}

// Unmarshal decodes b into the value that v points to; see [Msgpack] for the input that it rejects.
// Well-formed input that does not match the Go type results in an error from go-msgpack, and may leave v
// partially decoded. Keys with no corresponding struct field are ignored, except for the empty key, which
// go-msgpack cannot look up. A value for a type such as big.Int results in a *TypeError, as in Marshal.
func (Msgpack) Unmarshal(b []byte, v any) error {
	if rv := reflect.ValueOf(v); rv.Kind() != reflect.Pointer || rv.IsNil() {
		return &TypeError{Codec: "msgpack", Type: fmt.Sprintf("%T", v), Allowed: "a non-nil pointer"}
	}
	if err := scanMsgpack(b, shapeOf(reflect.TypeOf(v))); err != nil {
		return err
	}
	if err := msgpack.NewDecoderBytes(b, msgpackHandle).Decode(v); err != nil {
		return fmt.Errorf("decode into %T: %w", v, err)
	}
	return nil
}

// msgpackHandle is read-only after initialization. The library's type cache inside it has its own lock.
var msgpackHandle = func() *msgpack.MsgpackHandle {
	h := new(msgpack.MsgpackHandle)
	h.WriteExt = true // use the current specification, which distinguishes str, bin and ext
	h.RawToString = false
	h.PositiveIntUnsigned = true // use the shortest form
	h.Canonical = true
	h.CheckCircularRef = true
	h.MapType = reflect.TypeFor[map[string]any]()
	// Ignore the previous contents of the target when decoding.
	h.MapValueReset = true
	h.SliceElementReset = true
	h.InterfaceReset = true
	return h
}()
