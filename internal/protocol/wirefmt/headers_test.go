package wirefmt

import (
	"bytes"
	"reflect"
	"strings"
	"testing"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/testutil/fuzzing"
)

func TestEnvelopeWithHeaders(t *testing.T) {
	h, err := codec.NewHeaders("TraceParent", "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01", "empty", "", "city", "Zürich")
	if err != nil {
		t.Fatal(err)
	}
	e := Envelope{Kind: codec.KindSend, ID: NewID(1, 2), From: "node1", To: "node2", Topic: "t", Body: []byte("b"), Headers: h}
	b, _ := e.Append(nil)
	if got, err := ParseEnvelope(golden(t, "envelope-headers", b), MaxBody); err != nil || !reflect.DeepEqual(got, e) || e.Size() != len(b) {
		t.Errorf("got %+v, %v; want %+v", got, err, e)
	}
	if id, _ := EnvelopeID(b); id != e.ID {
		t.Errorf("got ID %v, want %v", id, e.ID)
	}
}

func TestHeaderLimits(t *testing.T) {
	var full []string
	for i := range codec.MaxHeaders {
		full = append(full, string(rune('a'+i)), strings.Repeat("v", codec.MaxHeaderBytes/codec.MaxHeaders-1))
	}
	if h, err := codec.NewHeaders(full...); err != nil || headersPrefixSize(h) != HeadersOverhead {
		t.Errorf("largest headers: got %d bytes, %v; want HeadersOverhead bytes", headersPrefixSize(h), err)
	}
	for _, bad := range [][]string{
		{"a"}, {"", "v"}, {"a b", "v"}, {"ü", "v"}, {"a", "\r\n"}, {"a", "\xff"}, {"a", "1", "A", "2"},
		{strings.Repeat("n", 64), ""}, {"a", strings.Repeat("v", codec.MaxHeaderBytes)}, append(full, "z", ""),
	} {
		if _, err := codec.NewHeaders(bad...); err == nil {
			t.Errorf("%.40q was accepted", bad)
		}
	}
}

// The parser accepts only what NewHeaders would have written.
func FuzzHeaders(f *testing.F) {
	for _, seed := range []string{"\x00\x00", "\x00\x05\x01\x00\x01abrest", "\x00\x08\x01\x00\x00b\x01\x00\x00a", "\x00\x04\x01\x00\x00A", "\x00\x03\x09\x00\x00"} {
		fuzzing.Add(f, []byte(seed))
	}
	f.Fuzz(func(t *testing.T, b []byte) {
		h, rest, err := CutHeaders(b)
		if err != nil {
			return
		}
		var pairs []string
		for name, value := range h.All() {
			pairs = append(pairs, name, value)
		}
		if again, err := codec.NewHeaders(pairs...); err != nil || !bytes.Equal(append(AppendHeaders(nil, again), rest...), b) {
			t.Fatalf("%x re-encodes differently: %v, %v", b, again, err)
		}
	})
}

func TestGoldenShortFrames(t *testing.T) {
	push := goldenEnvelopes["envelope-push"]
	d := Definition{Index: 7, Base: 0xc102030405060708}
	d.Envelope, _ = push.Append(nil)
	if got, _ := ParseDefinition(golden(t, "short-definition", d.Append(nil))); !reflect.DeepEqual(got, d) {
		t.Errorf("got %+v, want %+v", got, d)
	}
	head := ShortHead(7)
	if index, body, _ := ParseShort(golden(t, "short-push", append(head[:], "hello"...))); index != 7 || string(body) != "hello" {
		t.Errorf("got index %d and body %q, want 7 and hello", index, body)
	}
}

func FuzzShortFrames(f *testing.F) {
	fuzzing.Add(f, []byte("S\x01body"))
	fuzzing.Add(f, Definition{1, 2, []byte("P")}.Append(nil))
	f.Fuzz(func(t *testing.T, b []byte) {
		again := b
		if d, ok := ParseDefinition(b); ok {
			again = d.Append(nil)
		} else if index, body, ok := ParseShort(b); ok {
			head := ShortHead(index)
			again = append(head[:], body...)
		}
		if !bytes.Equal(again, b) {
			t.Fatalf("round trip: got %x, want %x", again, b)
		}
	})
}
