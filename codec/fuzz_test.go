package codec

import (
	"bytes"
	"errors"
	"math"
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/parley-mesh/parley/internal/testutil/fuzzing"
)

const fuzzBodyLimit = 1 << 10

// wantTyped checks that err is one of the package's parse errors and that its text is at most 1,024 bytes long.
func wantTyped(t *testing.T, err error) {
	t.Helper()
	if errors.Is(err, ErrNotEnvelope) || errors.Is(err, ErrNotReply) ||
		errors.As(err, new(*VersionError)) || errors.As(err, new(*LimitError)) || errors.As(err, new(*FormatError)) {
		if len(err.Error()) > 1024 {
			t.Errorf("got an error text of %d bytes, want at most 1024", len(err.Error()))
		}
		return
	}
	t.Errorf("untyped error %T %v", err, err)
}

func FuzzParseEnvelope(f *testing.F) {
	for _, b := range goldenFiles(f, "envelope-") {
		fuzzing.Add(f, b)
		fuzzing.Add(f, b[:len(b)-1])
	}
	fuzzing.Add(f, []byte("hello"))
	fuzzing.Add(f, []byte{envelopeMagic, Version + 1})
	f.Fuzz(func(t *testing.T, b []byte) {
		fuzzing.Allocs(t, len(b), func() { _, _ = ParseEnvelope(b, fuzzBodyLimit) })
		e, err := ParseEnvelope(b, fuzzBodyLimit)
		if err != nil {
			wantTyped(t, err)
			return
		}
		head, err := e.AppendHead(nil)
		if err != nil || !bytes.Equal(append(head, e.Body...), b) {
			t.Errorf("AppendHead: error %v\n got %x\nwant the head of %x", err, head, b)
		}
		if len(e.Body) > fuzzBodyLimit {
			t.Errorf("got a body of %d bytes, want at most fuzzBodyLimit", len(e.Body))
		}
		if id, ok := EnvelopeID(b); !ok || id != e.ID {
			t.Errorf("EnvelopeID = %v, %v; want %v, true", id, ok, e.ID)
		}
		again, err := e.Append(nil)
		if err != nil || !bytes.Equal(again, b) || e.Size() != len(b) {
			t.Errorf("round trip: error %v\n got %x\nwant %x", err, again, b)
		}
		if _, err := ParseReply(b, fuzzBodyLimit); !errors.Is(err, ErrNotReply) {
			t.Errorf("ParseReply of an envelope: got %v, want ErrNotReply", err)
		}
	})
}

func FuzzParseReply(f *testing.F) {
	for _, b := range goldenFiles(f, "reply-") {
		fuzzing.Add(f, b)
		fuzzing.Add(f, b[:len(b)-1])
	}
	fuzzing.Add(f, []byte("Right"))
	fuzzing.Add(f, []byte{replyMagic, Version + 1})
	f.Fuzz(func(t *testing.T, b []byte) {
		fuzzing.Allocs(t, len(b), func() { _, _ = ParseReply(b, fuzzBodyLimit) })
		r, err := ParseReply(b, fuzzBodyLimit)
		if err != nil {
			wantTyped(t, err)
			return
		}
		if len(r.Body) > fuzzBodyLimit || len(r.Text) > MaxText {
			t.Errorf("got a body of %d bytes and a text of %d, want at most fuzzBodyLimit and MaxText", len(r.Body), len(r.Text))
		}
		head, err := r.AppendHead(nil)
		if err != nil || !bytes.Equal(append(head, r.Body...), b) {
			t.Errorf("AppendHead: error %v\n got %x\nwant the head of %x", err, head, b)
		}
		again, err := r.Append(nil)
		if err != nil || !bytes.Equal(again, b) || r.Size() != len(b) {
			t.Errorf("round trip: error %v\n got %x\nwant %x", err, again, b)
		}
		if _, err := ParseEnvelope(b, fuzzBodyLimit); !errors.Is(err, ErrNotEnvelope) {
			t.Errorf("ParseEnvelope of a reply: got %v, want ErrNotEnvelope", err)
		}
	})
}

// FuzzReplyText checks that a reply can be parsed whatever text the handler's error contains.
func FuzzReplyText(f *testing.F) {
	fuzzing.Add(f, "no such invoice: № 7\n")
	fuzzing.Add(f, "\x1b[2J\xff"+strings.Repeat("😀", MaxText/4))
	fuzzing.Add(f, strings.Repeat("\xff", MaxText+1))
	f.Fuzz(func(t *testing.T, text string) {
		r := Reply{Status: StatusHandlerError, Text: text}
		b, err := r.Append(nil)
		if err != nil || len(b) != r.Size() || len(b) > ReplyOverhead {
			t.Fatalf("got error %v and %d bytes, want Size = %d bytes and at most ReplyOverhead", err, len(b), r.Size())
		}
		got, err := ParseReply(b, 0)
		if err != nil {
			t.Fatal(err)
		}
		if again, err := got.Append(nil); err != nil || !bytes.Equal(again, b) {
			t.Errorf("round trip: error %v, or sanitizing %q a second time changed it", err, got.Text)
		}
	})
}

func FuzzParseMetadata(f *testing.F) {
	for _, b := range goldenFiles(f, "metadata-") {
		fuzzing.Add(f, b)
		fuzzing.Add(f, b[:len(b)-1])
	}
	fuzzing.Add(f, []byte("\x97\x01\x00\xa1n\x01\x00\x81\xabparley/also\xab1.2.3.4,::2\x80"))
	fuzzing.Add(f, []byte("\xdd\x00\x00\x00\x07\xcc\x01\xd0\x00\xda\x00\x01n\x01\x00\xde\x00\x00\xdf\xff\xff\xff\xff"))
	f.Fuzz(func(t *testing.T, b []byte) {
		fuzzing.Allocs(t, len(b), func() { _, _ = ParseMetadata(b) })
		m, err := ParseMetadata(b)
		if err != nil {
			wantTyped(t, err)
			return
		}
		if err := scanMsgpack(b, nil); err != nil {
			t.Errorf("ParseMetadata accepted invalid msgpack: %v", err)
		}
		shortest, err := m.Append(nil)
		if err != nil {
			t.Fatalf("%+v: %v", m, err)
		}
		if len(shortest) > len(b) {
			t.Errorf("Append wrote %d bytes, want no more than the %d of the input", len(shortest), len(b))
		}
		again, err := ParseMetadata(shortest)
		if err != nil || !reflect.DeepEqual(again, m) {
			t.Errorf("round trip: error %v\n got %+v\nwant %+v", err, again, m)
		}
	})
}

func FuzzUnmarshalMsgpack(f *testing.F) {
	b, err := Msgpack{}.Marshal(anOrder)
	if err != nil {
		f.Fatal(err)
	}
	fuzzing.Add(f, b)
	for _, b := range goldenFiles(f, "metadata-") {
		fuzzing.Add(f, b)
	}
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
			if scanMsgpack(b, nil) != nil {
				wantTyped(t, err)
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
