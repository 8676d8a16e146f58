package codec

import (
	"bytes"
	"reflect"
	"testing"
	"time"

	"github.com/parley-mesh/parley/internal/testutil/fuzzing"
)

func TestTemplate(t *testing.T) {
	e := goldenEnvelopes["envelope-send"]
	template, _ := NewTemplate(e)
	e.Kind, e.ID, e.Timeout, e.Body = KindRequest, NewID(e.ID.Instance(), 77), time.Hour, []byte("other")
	want, _ := e.AppendHead([]byte("before"))
	if got := template.AppendHead([]byte("before"), e.Kind, 77, e.Timeout, len(e.Body)); !bytes.Equal(got, want) {
		t.Errorf("got %x, want %x", got, want)
	}
}

// ParseOK agrees with ParseReply.
func FuzzParseOK(f *testing.F) {
	for _, r := range goldenReplies {
		b, _ := r.Append(nil)
		fuzzing.Add(f, b)
	}
	f.Fuzz(func(t *testing.T, b []byte) {
		id := NewID(1, 2)
		r, err := ParseReply(b, 10)
		body, ok := ParseOK(b, id, 10)
		if wantOK := err == nil && reflect.DeepEqual(r, Reply{ID: id, Body: r.Body}); ok != wantOK || ok && !bytes.Equal(body, r.Body) {
			t.Fatalf("%x: ParseOK returned %q, %v; ParseReply returned %+v, %v", b, body, ok, r, err)
		}
	})
}

// Match accepts exactly the frames that the template can write, and agrees with ParseEnvelope.
func FuzzTemplateMatch(f *testing.F) {
	known := goldenEnvelopes["envelope-send"]
	template, _ := NewTemplate(known)
	frame, _ := known.Append(nil)
	fuzzing.Add(f, frame)
	for i := range frame {
		changed := bytes.Clone(frame)
		changed[i] ^= 1
		fuzzing.Add(f, changed)
	}
	f.Fuzz(func(t *testing.T, b []byte) {
		e, err := ParseEnvelope(b, 100)
		wantOK := err == nil && bytes.Equal(b, append(template.AppendHead(nil, known.Kind, e.ID.Seq(), e.Timeout, len(e.Body)), e.Body...))
		seq, timeout, body, ok := template.Match(b, 100)
		if ok != wantOK || ok && (seq != e.ID.Seq() || timeout != e.Timeout || !reflect.DeepEqual(body, e.Body)) {
			t.Fatalf("%x: Match returned %d, %v, %q, %v; ParseEnvelope returned %+v, %v", b, seq, timeout, body, ok, e, err)
		}
	})
}

func TestAppendOK(t *testing.T) {
	r := Reply{ID: NewID(1, 2), Body: []byte("body")}
	want, _ := r.AppendHead([]byte("before"))
	if got := AppendOK([]byte("before"), r.ID, len(r.Body)); !bytes.Equal(got, want) {
		t.Errorf("got %x, want %x", got, want)
	}
}
