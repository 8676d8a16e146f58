package wirefmt

import (
	"bytes"
	"errors"
	"reflect"
	"strings"
	"testing"
	"time"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/protocol/scan"
	"github.com/parley-mesh/parley/internal/protocol/valid"
	"github.com/parley-mesh/parley/internal/testutil/fuzzing"
)

func TestJobOnTheWire(t *testing.T) {
	want := Envelope{Kind: codec.KindPush, From: "a", To: "b", Topic: "$t", Body: []byte("body"),
		Extras: Extras{Key: "k", Job: Job{Group: "@g", Topic: "job", RTT: 9 * time.Microsecond, Ticket: 7, Unlisted: true}}}
	b, err := want.Append(nil)
	if err != nil || len(b) != want.Size() || b[1] != 3 || string(b[48:]) != "\x00\x00\x00\x07\x00\x00\x00\x09\x02\x03\x01\x00ab$tk@gjobbody" {
		t.Fatalf("got unexpected encoding %q, error %v", b, err)
	}
	if got, err := ParseEnvelope(b, MaxBody); !reflect.DeepEqual(got, want) {
		t.Errorf("got %+v, %v; want %+v", got, err, want)
	}
	for n := range b {
		if _, err := ParseEnvelope(b[:n], MaxBody); err == nil {
			t.Errorf("accepted the first %d bytes", n)
		}
	}
	b, _ = (&Reply{Room: 258}).Append(nil)
	if got, err := ParseReply(b, MaxBody); got.Room != 258 || b[1] != 2 || b[22] != 1 || b[23] != 2 {
		t.Errorf("%q: got %+v, %v; want a version 2 reply with Room 258", b, got, err)
	}
}

func TestGoldenLine(t *testing.T) {
	want := Line{Release: true, Kind: codec.KindRequest, Slots: 5, Reserved: "$x"}
	b := golden(t, "line-release", want.Append(nil))
	if got, err := ParseLine(b); err != nil || got != want {
		t.Errorf("got %+v, %v; want %+v", got, err, want)
	}
	for bad, reason := range map[string]error{"": scan.ErrTruncated, "\x01\x01": scan.ErrTruncated, "\x04\x01\x01": scan.ErrFlags, "\x01\x04\x01": scan.ErrKind} {
		if _, err := ParseLine([]byte(bad)); !errors.Is(err, reason) {
			t.Errorf("%q: got %v, want %v", bad, err, reason)
		}
	}
}

func TestGoldenSharedLine(t *testing.T) {
	line := Line{MayShare: true, Kind: codec.KindSend, Slots: 2}
	if got, err := ParseLine(golden(t, "line-share", line.Append(nil))); err != nil || got != line {
		t.Errorf("got %+v, %v; want %+v", got, err, line)
	}
	for name, want := range map[string]LineAnswer{"lineanswer-slots": {Slots: 7}, "lineanswer-shared": {Shared: 0x01020304}} {
		if got, err := ParseLineAnswer(golden(t, name, want.Append(nil))); err != nil || got != want {
			t.Errorf("%s: got %+v, %v; want %+v", name, got, err, want)
		}
	}
	for bad, reason := range map[string]error{"": scan.ErrTruncated, "\x00\x01": scan.ErrTruncated, "\x01\x00": scan.ErrTrailing, "\x00\x00\x00\x00\x00": scan.ErrFlags} {
		if _, err := ParseLineAnswer([]byte(bad)); !errors.Is(err, reason) {
			t.Errorf("%q: got %v, want %v", bad, err, reason)
		}
	}
}

func TestValidTarget(t *testing.T) {
	longest := "@" + strings.Repeat("g", valid.MaxGroup)
	for s, isValid := range map[string]bool{
		"node1": true, "@workers": true, "@role=web 1": true, "@role=": true, longest: true,
		"": false, "@": false, "@@a": false, "@a/b": false, "@=web": false, "@a=\n": false, longest + "g": false,
	} {
		if err := valid.Target(s); (err == nil) != isValid {
			t.Errorf("%q: got error %v, want isValid = %t", s, err, isValid)
		}
	}
}

// FuzzJob checks that each group message has exactly one encoding.
func FuzzJob(f *testing.F) {
	job, _ := (&Envelope{Kind: codec.KindSend, From: "a", To: "b", Extras: Extras{Job: Job{Group: "@g", Topic: "t"}}}).Append(nil)
	fuzzing.Add(f, job)
	fuzzing.Add(f, (&Line{Kind: codec.KindRequest, Slots: 3, Reserved: "$x"}).Append(nil))
	fuzzing.Add(f, LineAnswer{Shared: 9}.Append(nil))
	f.Fuzz(func(t *testing.T, b []byte) {
		if a, err := ParseLineAnswer(b); err == nil && !bytes.Equal(a.Append(nil), b) {
			t.Errorf("%q parses to %+v, which encodes differently", b, a)
		}
		if l, err := ParseLine(b); err == nil && !bytes.Equal(l.Append(nil), b) {
			t.Errorf("%q parses to %+v, which encodes differently", b, l)
		}
		if e, err := ParseEnvelope(b, MaxBody); err == nil {
			if again, err := e.Append(nil); !bytes.Equal(again, b) {
				t.Errorf("round trip of %q: got %q, %v", b, again, err)
			}
		}
	})
}
