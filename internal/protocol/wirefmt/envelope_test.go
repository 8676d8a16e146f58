package wirefmt

import (
	"bytes"
	"encoding/hex"
	"errors"
	"fmt"
	"math"
	"strings"
	"testing"
	"time"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/protocol/scan"
	"github.com/parley-mesh/parley/internal/protocol/valid"
)

func fromHex(t testing.TB, fields ...string) []byte {
	t.Helper()
	b, err := hex.DecodeString(strings.ReplaceAll(strings.Join(fields, ""), " ", ""))
	if err != nil {
		t.Fatal(err)
	}
	return b
}

// encodedEnvelope returns the encoding of a valid envelope of KindSend.
func encodedEnvelope(t testing.TB) []byte {
	t.Helper()
	e := goldenEnvelopes["envelope-send"]
	b, err := e.Append(nil)
	if err != nil {
		t.Fatal(err)
	}
	return b
}

// The expected bytes follow the table in format.go.
func TestEnvelopeLayout(t *testing.T) {
	want := fromHex(t,
		"50", "01", "02", "00", // magic, version, kind send, flags
		"0102030405060708 0000000000000009", // id
		"a0b0c0d0e0f01020",                  // to instance
		"000005dc",                          // 1500 ms
		"05", "05", "06", "00",              // lengths, reserved
		"00000005",     // body length
		"6e6f646531",   // node1
		"6e6f646532",   // node2
		"6f7264657273", // orders
		"68656c6c6f",   // hello
	)
	got := encodedEnvelope(t)
	if !bytes.Equal(got, want) {
		t.Errorf("\n got %x\nwant %x", got, want)
	}
}

func TestEnvelopeTimeout(t *testing.T) {
	const maxTimeout = math.MaxUint32 * time.Millisecond
	for _, row := range []struct{ in, out time.Duration }{
		{0, 0},
		{-time.Hour, time.Millisecond},
		{math.MinInt64, time.Millisecond},
		{1, time.Millisecond},
		{time.Millisecond, time.Millisecond},
		{time.Millisecond + 1, 2 * time.Millisecond},
		{maxTimeout - 1, maxTimeout},
		{maxTimeout, maxTimeout},
		{maxTimeout + 1, maxTimeout},
		{math.MaxInt64, maxTimeout},
	} {
		e := Envelope{Kind: codec.KindSend, From: "a", To: "b", Timeout: row.in}
		b, err := e.Append(nil)
		if err != nil {
			t.Fatal(err)
		}
		got, err := ParseEnvelope(b, 0)
		if err != nil {
			t.Fatal(err)
		}
		if got.Timeout != row.out {
			t.Errorf("%v became %v, want %v", row.in, got.Timeout, row.out)
		}
	}
}

func TestEnvelopeAppend(t *testing.T) {
	e := goldenEnvelopes["envelope-send"]
	dst := append(make([]byte, 0, 1024), "before"...)
	b, err := e.Append(dst)
	if err != nil {
		t.Fatal(err)
	}
	if !bytes.HasPrefix(b, []byte("before")) || len(b) != len("before")+e.Size() || &b[0] != &dst[0] {
		t.Errorf("got %q, want the prefix followed by %d bytes in the same buffer", b, e.Size())
	}
	body := strings.Repeat("x", 10)
	for kind := codec.KindPush; kind <= codec.KindBroadcast; kind++ {
		e := Envelope{Kind: kind, From: strings.Repeat("n", valid.MaxName), To: strings.Repeat("n", valid.MaxName),
			Topic: strings.Repeat("t", valid.MaxTopic), Body: []byte(body)}
		overhead := EnvelopeOverhead
		if kind == codec.KindSend || kind == codec.KindRequest {
			e.Extras = Extras{Key: strings.Repeat("k", valid.MaxKey)}
		} else {
			overhead -= extrasHeader + valid.MaxKey
		}
		if e.Size() != overhead+len(body) {
			t.Errorf("the largest %v adds %d, EnvelopeOverhead is %d", kind, e.Size()-len(body), EnvelopeOverhead)
		}
		if _, err := e.Append(nil); err != nil {
			t.Errorf("%v: %v", kind, err)
		}
	}
}

func TestEnvelopeAppendRefuses(t *testing.T) {
	valid := Envelope{Kind: codec.KindSend, From: "node1", To: "node2", Topic: "t"}
	for name, row := range map[string]struct {
		change func(*Envelope)
		want   any // an error for errors.Is, or a pointer for errors.As
		text   string
	}{
		"kind 0":          {func(e *Envelope) { e.Kind = 0 }, scan.ErrKind, "unknown kind 0"},
		"kind 7":          {func(e *Envelope) { e.Kind = 7 }, scan.ErrKind, "unknown kind 7"},
		"no sender":       {func(e *Envelope) { e.From = "" }, new(*codec.NameError), "is empty"},
		"no receiver":     {func(e *Envelope) { e.To = "" }, new(*codec.NameError), "is empty"},
		"sender's name":   {func(e *Envelope) { e.From = "a b" }, new(*codec.NameError), `contains ' ' at byte 1`},
		"receiver's name": {func(e *Envelope) { e.To = "a\n" }, new(*codec.NameError), `contains '\n' at byte 1`},
		"long name":       {func(e *Envelope) { e.To = strings.Repeat("a", 64) }, new(*codec.LimitError), "is 64 bytes long; allowed: 1 to 63 bytes"},
		"gossip with invalid receiver": {func(e *Envelope) { e.Kind, e.To = codec.KindGossip, "-" },
			new(*codec.NameError), `begins with '-'`},
		"topic":      {func(e *Envelope) { e.Topic = "a\x00" }, new(*codec.NameError), "contains U+0000 at byte 1"},
		"long topic": {func(e *Envelope) { e.Topic = strings.Repeat("a", 256) }, new(*codec.LimitError), "is 256 bytes long; allowed: 0 to 255 bytes"},
		"body":       {func(e *Envelope) { e.Body = make([]byte, MaxBody+1) }, new(*codec.LimitError), "body is 16777217 bytes, the limit is 16777216 bytes"},
		"key":        {func(e *Envelope) { e.Extras.Key = "a\n" }, new(*codec.NameError), "contains U+000A at byte 1"},
		"long key":   {func(e *Envelope) { e.Extras.Key = strings.Repeat("a", 65) }, new(*codec.LimitError), "is 65 bytes long; allowed: 0 to 64 bytes"},
		"age without resent flag": {func(e *Envelope) { e.Extras.Age = time.Second },
			scan.ErrFlags, "extras: unknown flags for a send"},
		"accept a request":   {func(e *Envelope) { e.Kind, e.Extras.Accept = codec.KindRequest, true }, scan.ErrFlags, "for a request"},
		"extras of a push":   {func(e *Envelope) { e.Kind, e.Extras.TTL = codec.KindPush, time.Second }, scan.ErrFlags, "for a push"},
		"extras of a gossip": {func(e *Envelope) { e.Kind, e.Extras.Key = codec.KindGossip, "k" }, scan.ErrFlags, "for a gossip"},
	} {
		t.Run(name, func(t *testing.T) {
			e := valid
			row.change(&e)
			b, err := e.Append([]byte("dst"))
			wantError(t, err, row.want, row.text)
			if string(b) != "dst" {
				t.Errorf("got dst %q, want it unchanged", b)
			}
		})
	}
}

// wantError checks that err contains text and matches want: with errors.Is if want is an error, otherwise with
// errors.As.
func wantError(t *testing.T, err error, want any, text string) {
	t.Helper()
	if err == nil {
		t.Fatal("got nil, want an error")
	}
	if sentinel, ok := want.(error); ok {
		if !errors.Is(err, sentinel) {
			t.Errorf("error %q is not %q", err, sentinel)
		}
	} else if !errors.As(err, want) {
		t.Errorf("error %T %q is not a %T", err, err, want)
	}
	if !strings.Contains(err.Error(), text) {
		t.Errorf("error %q does not contain %q", err, text)
	}
}

func TestParseEnvelopeRefuses(t *testing.T) {
	at := func(offset int, value byte) func([]byte) []byte {
		return func(b []byte) []byte { b[offset] = value; return b }
	}
	for name, row := range map[string]struct {
		change func([]byte) []byte
		want   any
		text   string
	}{
		"nothing":          {func([]byte) []byte { return nil }, ErrNotEnvelope, ""},
		"one byte":         {func(b []byte) []byte { return b[:1] }, ErrNotEnvelope, ""},
		"foreign":          {func([]byte) []byte { return []byte("hello") }, ErrNotEnvelope, ""},
		"foreign with P":   {func([]byte) []byte { return []byte("PING") }, ErrNotEnvelope, ""},
		"a reply":          {at(0, replyMagic), ErrNotEnvelope, ""},
		"version 0":        {at(1, 0), new(*VersionError), "envelope has format version 0, this release reads versions 1 to 4"},
		"version 9":        {at(1, 9), new(*VersionError), "version 9"},
		"kind 0":           {at(2, 0), scan.ErrKind, "malformed envelope: kind: unknown kind 0"},
		"kind 7":           {at(2, 7), scan.ErrKind, "unknown kind 7"},
		"flags":            {at(3, 1), scan.ErrFlags, "flags: unknown flags 0x1"},
		"reserved":         {at(35, 1), scan.ErrFlags, "reserved byte"},
		"no sender":        {func(b []byte) []byte { b[32] = 0; return append(b[:40], b[45:]...) }, new(*codec.NameError), "node name"},
		"no receiver":      {func(b []byte) []byte { b[33] = 0; return append(b[:45], b[50:]...) }, new(*codec.NameError), "node name"},
		"sender's name":    {at(41, ' '), new(*codec.NameError), `node name "n de1" contains ' ' at byte 1`},
		"receiver's name":  {at(45, '.'), new(*codec.NameError), `begins with '.'`},
		"topic":            {at(50, 0x1b), new(*codec.NameError), `topic "\x1brders" contains U+001B at byte 0`},
		"topic not UTF-8":  {at(50, 0xff), new(*codec.NameError), "is not UTF-8 at byte 0"},
		"truncated header": {func(b []byte) []byte { return b[:39] }, scan.ErrTruncated, "39 bytes of 40"},
		"truncated body":   {func(b []byte) []byte { return b[:len(b)-1] }, scan.ErrTruncated, "60 bytes of 61"},
		"trailing":         {func(b []byte) []byte { return append(b, 0) }, scan.ErrTrailing, "62 bytes, but its length fields add up to 61"},
		"body over limit":  {at(39, 101), new(*codec.LimitError), "body is 101 bytes, the limit is 100 bytes"},
		"huge body":        {at(36, 0xff), new(*codec.LimitError), fmt.Sprintf("body is %d bytes, the limit is 100 bytes", min(4278190085, math.MaxInt))},
	} {
		t.Run(name, func(t *testing.T) {
			e, err := ParseEnvelope(row.change(encodedEnvelope(t)), 100)
			wantError(t, err, row.want, row.text)
			if e.Kind != 0 || e.From != "" || e.Body != nil {
				t.Errorf("got %+v with the error, want a zero Envelope", e)
			}
		})
	}
}

// Version 2 is parsed as strictly as version 1, and is valid only for an envelope that has extras.
func TestParseExtrasRefuses(t *testing.T) {
	at := func(offset int, value byte) func([]byte) []byte {
		return func(b []byte) []byte { b[offset] = value; return b }
	}
	e := goldenEnvelopes["envelope-key"]
	full, err := e.Append(nil)
	if err != nil {
		t.Fatal(err)
	}
	for name, row := range map[string]struct {
		change func([]byte) []byte
		want   any
		text   string
	}{
		"flags":                   {at(3, 4), scan.ErrFlags, "flags: unknown flags 0x4"},
		"accept":                  {at(3, 2), scan.ErrFlags, "for a request"},
		"age without resent flag": {at(43, 1), scan.ErrFlags, "for a request"},
		"kind":                    {at(2, byte(codec.KindPing)), scan.ErrFlags, "for a ping"},
		"key":                     {at(48+5+5+6, 0x1b), new(*codec.NameError), "contains U+001B at byte 0"},
		"long key":                {func(b []byte) []byte { b[35] = 65; return append(b, make([]byte, 65)...) }, new(*scan.FormatError), ""},
		"truncated header":        {func(b []byte) []byte { return b[:47] }, scan.ErrTruncated, "3 bytes left of 4"},
		"truncated key":           {func(b []byte) []byte { b[35]++; return b }, scan.ErrTruncated, ""},
		"trailing":                {func(b []byte) []byte { return append(b, 0) }, scan.ErrTrailing, ""},
		"no extras":               {func(b []byte) []byte { b[35] = 0; return append(b[:64], b[64+7:]...) }, scan.ErrFlags, "none in version 2"},
	} {
		t.Run(name, func(t *testing.T) {
			b := row.change(bytes.Clone(full))
			got, err := ParseEnvelope(b, 100)
			wantError(t, err, row.want, row.text)
			if got.Kind != 0 || got.Extras != (Extras{}) {
				t.Errorf("got %+v with the error, want a zero Envelope", got)
			}
		})
	}
}

func TestOnlyGossipAndBroadcastMayOmitReceiver(t *testing.T) {
	for kind := codec.KindPush; kind <= codec.KindBroadcast; kind++ {
		forAll := kind == codec.KindGossip || kind == codec.KindBroadcast
		e := Envelope{Kind: kind, From: "node1"}
		if b, err := e.Append(nil); (err == nil) != forAll {
			t.Errorf("%v: got error %v, want success = %t", kind, err, forAll)
		} else if forAll {
			if got, err := ParseEnvelope(b, 0); err != nil || got.To != "" {
				t.Errorf("%v: got To %q, %v; want an empty To and no error", kind, got.To, err)
			}
		}
	}
}

func TestParseEnvelopeRejectsEveryTruncation(t *testing.T) {
	b := encodedEnvelope(t)
	for n := range b {
		if _, err := ParseEnvelope(b[:n:n], MaxBody); err == nil {
			t.Errorf("the first %d of %d bytes parsed without an error", n, len(b))
		}
	}
}

func TestParseEnvelopeLimit(t *testing.T) {
	b := encodedEnvelope(t) // its body has 5 bytes
	for limit, ok := range map[int]bool{-1: false, 0: false, 4: false, 5: true, math.MaxInt: true} {
		if _, err := ParseEnvelope(b, limit); (err == nil) != ok {
			t.Errorf("limit %d: got error %v, want success = %t", limit, err, ok)
		}
	}
	e := Envelope{Kind: codec.KindPush, From: "a", To: "b", Body: make([]byte, MaxBody)}
	b, err := e.Append(nil)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := ParseEnvelope(b, math.MaxInt); err != nil {
		t.Errorf("a body of MaxBody: %v", err)
	}
	b = append(b, 0)
	b[39] = 1
	var limit *codec.LimitError
	if _, err := ParseEnvelope(b, math.MaxInt); !errors.As(err, &limit) || limit.Limit != MaxBody {
		t.Errorf("body larger than MaxBody: got %v, want a LimitError for MaxBody", err)
	}
}

// Body aliases the input, but its capacity is limited so that an append cannot overwrite the following bytes.
func TestParseEnvelopeAliases(t *testing.T) {
	b := encodedEnvelope(t)
	e, err := ParseEnvelope(b[:len(b):cap(b)], MaxBody)
	if err != nil {
		t.Fatal(err)
	}
	if &e.Body[0] != &b[len(b)-len(e.Body)] || cap(e.Body) != len(e.Body) {
		t.Error("Body does not alias exactly the input's tail")
	}
	clear(b)
	if e.From != "node1" || e.To != "node2" || e.Topic != "orders" {
		t.Errorf("strings alias the input: %+v", e)
	}
}

func TestEnvelopeID(t *testing.T) {
	b := encodedEnvelope(t)
	want := goldenEnvelopes["envelope-send"].ID
	b[2] = 99 // a kind that the parser refuses
	if id, ok := EnvelopeID(b[:20]); !ok || id != want {
		t.Errorf("got %v, %v; want %v, true", id, ok, want)
	}
	for name, b := range map[string][]byte{"short": b[:19], "foreign": []byte(strings.Repeat("x", 40)), "version": {0x50, 9, 39: 0}} {
		if id, ok := EnvelopeID(b); ok || id != (codec.ID{}) {
			t.Errorf("%s: got %v, %v; want a zero ID and false", name, id, ok)
		}
	}
}

func TestEnvelopeAllocs(t *testing.T) {
	e := goldenEnvelopes["envelope-request"]
	e.Body = make([]byte, 64<<10)
	buf := make([]byte, 0, e.Size())
	if n := testing.AllocsPerRun(100, func() { buf, _ = e.Append(buf[:0]) }); n != 0 {
		t.Errorf("Append to a large enough buffer allocates %v times, want 0", n)
	}
	// Append allocates once, or twice under the race detector, where the temporary slice in slices.Grow is not
	// optimized away.
	if n := testing.AllocsPerRun(100, func() { _, _ = e.Append(nil) }); n > 2 {
		t.Errorf("Append to nil allocates %v times, want once", n)
	}
	if n := testing.AllocsPerRun(100, func() {
		if _, err := ParseEnvelope(buf, MaxBody); err != nil {
			t.Fatal(err)
		}
	}); n != 1 {
		t.Errorf("ParseEnvelope allocates %v times, want once for the strings", n)
	}
}

func TestID(t *testing.T) {
	id := NewID(0x0102030405060708, 0x090a0b0c0d0e0f10)
	if id.Instance() != 0x0102030405060708 || id.Seq() != 0x090a0b0c0d0e0f10 {
		t.Errorf("got instance %x and sequence number %x, want 102030405060708 and 90a0b0c0d0e0f10", id.Instance(), id.Seq())
	}
	if id.String() != "0102030405060708090a0b0c0d0e0f10" {
		t.Errorf("got %v, want 0102030405060708090a0b0c0d0e0f10", id)
	}
}

func TestKindAndStatusNames(t *testing.T) {
	seen := map[string]bool{}
	for k := codec.KindPush; k <= codec.KindBroadcast; k++ {
		seen[k.String()] = true
	}
	for s := StatusOK; s <= StatusForbidden; s++ {
		seen[s.String()] = true
	}
	if len(seen) != 19 || seen[""] {
		t.Errorf("got names %v, want 19 distinct non-empty names", seen)
	}
	if got := codec.Kind(0).String() + " " + codec.Kind(7).String() + " " + Status(13).String(); got != "kind(0) kind(7) status(13)" {
		t.Errorf("got %q, want kind(0) kind(7) status(13)", got)
	}
}

// A HeadWriter validates the fields that change between calls, and rejects an invalid envelope every time.
func TestHeadWriter(t *testing.T) {
	good := Envelope{Kind: codec.KindSend, From: "node1", To: "node2", Topic: "orders", Body: []byte("x")}
	var w HeadWriter
	for name, change := range map[string]func(e *Envelope){
		"kind":  func(e *Envelope) { e.Kind = 99 },
		"from":  func(e *Envelope) { e.From = "node 1" },
		"to":    func(e *Envelope) { e.To = "" },
		"topic": func(e *Envelope) { e.Topic = "\xff" },
		"body":  func(e *Envelope) { e.Body = make([]byte, MaxBody+1) },
	} {
		bad := good
		change(&bad)
		for _, e := range []Envelope{good, bad, bad, good} {
			want, wantErr := e.AppendHead([]byte("before"))
			got, err := w.Append([]byte("before"), &e)
			if !bytes.Equal(got, want) || fmt.Sprint(err) != fmt.Sprint(wantErr) {
				t.Errorf("%s: got %q, %v; want %q, %v", name, got, err, want, wantErr)
			}
		}
	}
	if _, err := new(HeadWriter).Append(nil, &Envelope{}); err == nil {
		t.Error("an empty envelope was accepted")
	}
}
