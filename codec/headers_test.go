package codec

import (
	"bytes"
	"encoding/json"
	"reflect"
	"strings"
	"testing"

	"github.com/parley-mesh/parley/internal/testutil/fuzzing"
)

const traceparent = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01"

func TestHeaders(t *testing.T) {
	h, err := NewHeaders("TraceParent", traceparent, "empty", "", "city", "Zürich")
	if err != nil || h.Get("traceparent") != traceparent || h.Get("CITY") != "Zürich" || len(h.Map()) != 3 {
		t.Fatalf("got %v, %v; want the three headers", h, err)
	}
	var back Headers
	if text, _ := json.Marshal(h); json.Unmarshal(text, &back) != nil || back != h {
		t.Errorf("JSON %s decoded to %v, want %v", text, back, h)
	}
	e := Envelope{Kind: KindSend, ID: NewID(1, 2), From: "node1", To: "node2", Topic: "t", Body: []byte("b"), Headers: h}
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
	for i := range MaxHeaders {
		full = append(full, string(rune('a'+i)), strings.Repeat("v", MaxHeaderBytes/MaxHeaders-1))
	}
	if h, err := NewHeaders(full...); err != nil || h.prefixSize() != HeadersOverhead {
		t.Errorf("largest headers: got %d bytes, %v; want HeadersOverhead bytes", h.prefixSize(), err)
	}
	for _, bad := range [][]string{
		{"a"}, {"", "v"}, {"a b", "v"}, {"ü", "v"}, {"a", "\r\n"}, {"a", "\xff"}, {"a", "1", "A", "2"},
		{strings.Repeat("n", 64), ""}, {"a", strings.Repeat("v", MaxHeaderBytes)}, append(full, "z", ""),
	} {
		if _, err := NewHeaders(bad...); err == nil {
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
		if again, err := NewHeaders(pairs...); err != nil || !bytes.Equal(append(again.Append(nil), rest...), b) {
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

func TestHeadersAsCarrier(t *testing.T) {
	var h Headers
	h.Set("Traceparent", "old")
	before := h
	h.Set("TRACEPARENT", "new")
	h.Set("baggage", "user=ann")
	if want, _ := NewHeaders("traceparent", "new", "baggage", "user=ann"); h != want || before.Get("traceparent") != "old" {
		t.Errorf("got %v and the earlier copy %v, want %v and an unchanged copy", h, before, want)
	}
	if keys := strings.Join(h.Keys(), " "); keys != "baggage traceparent" {
		t.Errorf("got keys %q, want baggage and traceparent", keys)
	}
}

func TestSetRemembersARejectedHeader(t *testing.T) {
	for name, value := range map[string]string{"no name": "x", "baggage": strings.Repeat("x", MaxHeaderBytes), "text": "\n"} {
		var h Headers
		h.Set(name, value)
		if h.IsZero() {
			t.Errorf("%s: the headers are zero, so a call would not check them", name)
		}
		h.Set("later", "fits")
		if h.state().Rejected == nil || len(h.Keys()) != 1 {
			t.Errorf("%s: got the keys %v and the error %v, want one key and an error", name, h.Keys(), h.state().Rejected)
		}
	}
}

func TestHeaderErrorsOmitValues(t *testing.T) {
	_, _, parseErr := CutHeaders([]byte("\x00\x0b\x01\x00\x07asecret\n"))
	errs := []error{parseErr, new(Headers).UnmarshalJSON([]byte(`{"secret==": ""}`))}
	for _, bad := range [][]string{
		{"secret"}, {"a", "secret\n"}, {"a", "secret\xff"}, {"a", strings.Repeat("secret", MaxHeaderBytes)}, {"a: secret", ""},
		{"secret/+", "="}, {strings.Repeat("secret", 20), "="},
	} {
		_, err := NewHeaders(bad...)
		errs = append(errs, err)
	}
	for i, err := range errs {
		if err == nil || strings.Contains(err.Error(), "secret") {
			t.Errorf("case %d: got %v, want an error without the value", i, err)
		}
	}
}

func TestHeaderErrorsSayWhatIsWrong(t *testing.T) {
	for want, bad := range map[string][]string{
		"the name of header 2 is not valid;":     {"a", "1", "b/", "2"},
		"the size of the headers is 8193 bytes,": {"a", strings.Repeat("v", MaxHeaderBytes)},
	} {
		if _, err := NewHeaders(bad...); err == nil || !strings.HasPrefix(err.Error(), want) {
			t.Errorf("got %v, want %q", err, want)
		}
	}
}
