package wirefmt

import (
	"bytes"
	"errors"
	"reflect"
	"strings"
	"testing"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/protocol/scan"
	"github.com/parley-mesh/parley/internal/testutil/fuzzing"
)

const fuzzBodyLimit = 1 << 10

// wantTyped checks that err is one of the package's parse errors and that its text is at most 1,024 bytes long.
func wantTyped(t *testing.T, err error) {
	t.Helper()
	if errors.Is(err, ErrNotEnvelope) || errors.Is(err, ErrNotReply) ||
		errors.As(err, new(*VersionError)) || errors.As(err, new(*codec.LimitError)) || errors.As(err, new(*scan.FormatError)) {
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
		if err := (codec.Msgpack{}).Unmarshal(b, new([]any)); err != nil {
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
