package codec

import (
	"bytes"
	"errors"
	"math"
	"slices"
	"testing"

	"github.com/parley-mesh/parley/internal/protocol/scan"
	"github.com/parley-mesh/parley/internal/testutil/fuzzing"
)

func FuzzUnmarshalMsgpack(f *testing.F) {
	b, err := Msgpack{}.Marshal(anOrder)
	if err != nil {
		f.Fatal(err)
	}
	fuzzing.Add(f, b)
	for _, s := range []string{"\xc0", "\xdd\xff\xff\xff\xff\x01", "\x81\x92\x01\x02\xca\x7f\xc0\x00\x00", "\xd6\xff\x00\x00\x00\x01",
		"\xc7\x0c\xff\x00\x00\x00\x01\xff\xff\xff\xff\xff\xff\xff\xff", "\x91\x91\x91\x91\xc4\x01\xff", "\x82\xa1a\xd3\x80\x00\x00\x00\x00\x00\x00\x00\xa1b\xdf\x00\x00\x00\x01\xa0\xc3",
		"\x83\xa00\xcc0\xa10\xcc0\xa10", // an empty key, which go-msgpack mishandles
		"\xcf\xdd0000000",               // a number that go-msgpack misreads as a length
	} {
		fuzzing.Add(f, []byte(s))
	}
	f.Fuzz(func(t *testing.T, b []byte) {
		// One input byte can decode to a 120-byte element, and go-msgpack copies a slice whenever it grows; up to 610
		// bytes per input byte have been measured. If the input does not match the Go type, go-msgpack may misread a
		// number as a length. It then allocates 4,096 elements or 256 KiB before it reaches the end of the input and
		// fails.
		limit := 640*len(b) + 1<<20
		for _, target := range []any{new(order), new([]order), new(map[string]order), new(string), new([]byte), new(int8), new(any)} {
			fuzzing.AllocsWithin(t, limit, func() { _ = (Msgpack{}).Unmarshal(b, target) })
		}
		var v any
		if err := (Msgpack{}).Unmarshal(b, &v); err != nil {
			if scanMsgpack(b, nil) != nil && (!errors.As(err, new(*scan.FormatError)) || len(err.Error()) > 1024) {
				t.Errorf("got the error %T %v, want a short *FormatError", err, err)
			}
			return
		}
		if hasOverflowingTime(v) {
			return
		}
		first, err := Msgpack{}.Marshal(v)
		if err != nil {
			t.Fatalf("%#v: %v", v, err)
		}
		var again any
		if err := (Msgpack{}).Unmarshal(first, &again); err != nil {
			t.Fatalf("%x: %v", first, err)
		}
		second, err := Msgpack{}.Marshal(again)
		if err != nil || !bytes.Equal(first, second) {
			t.Errorf("round trip: error %v\n got %x\nwant %x", err, second, first)
		}
	})
}

// hasOverflowingTime reports whether v contains a time whose seconds since the year 1 may overflow. Go cannot
// represent such a time consistently.
func hasOverflowingTime(v any) bool {
	switch v := v.(type) {
	case interface{ Unix() int64 }:
		return v.Unix() > math.MaxInt64/2 || v.Unix() < math.MinInt64/2
	case []any:
		if slices.ContainsFunc(v, hasOverflowingTime) {
			return true
		}
	case map[string]any:
		for _, element := range v {
			if hasOverflowingTime(element) {
				return true
			}
		}
	}
	return false
}
