package frame

import (
	"bytes"
	"errors"
	"reflect"
	"slices"
	"strings"
	"testing"
	"testing/iotest"

	"github.com/parley-mesh/parley/internal/fuzzing"
)

var lines = []string{
	`{"type":"request","ref":17,"node":"@g","topic":"t","timeout":"1.5s","size":3}`,
	`{"type":"send","ref":0,"node":"n","topic":"","topic":"again"}`,
	`{"type":"publish","topic":"news","size":0}`, `{"type":"publish"}`, `{"type":"push","node":"n","size":01}`,
	`{"type":"answer","ref":999999999999999,"seq":2,"size":3}`,
	`{"type":"send","ref":"1","node":"n","topic":"","timeout":"1s","wait":true,"headers":{"A":"b"},"body":"x"}`,
	`{"type":"request","wait":"yes","owner":7,"key":null}`,
	`{"type":"outbox","node":"@g","ttl":"1h","once":true,"force":true,"key":"k"}`,
	`{"type":"broadcast","to":"@g","reliable":true,"body_base64":"/w=="}`,
	`{"type":"listen","topics":["a.*"],"groups":[],"answer":true,"slots":3}`,
	`{"type":"map_set","map":"m","key":"","default":true,"body":"1"}`, `{"type":"map_watch","ref":1,"map":"m","prefix":"a","again":true,"wait":true}`,
	`{"type":"subscribe","topic":"a.*","group":"@g","limit":3}`,
	`{"type":"answer","seq":18446744073709551615,"error":"no","never":true}`,
	`{"type":"report","report":{"slots":1,"command":"cat"}}`, `{"type":"hello","raw":true,"x":1}`,
	`{"type":"answer","seq":-1}`, `{"TYPE":"send","type":null}`, `[]`, `{"x":` + strings.Repeat("[", 3000),
	`{"type":"listen","topics":[` + strings.Repeat(`"",`, 3000) + `""]}`, "{\"type\":\"send\",\"body\":\"\\ud800\xff\"}",
}

// FuzzScan holds the scanner to the general parser.
func FuzzScan(f *testing.F) {
	for _, line := range lines {
		fuzzing.Add(f, []byte(line))
	}
	f.Fuzz(func(t *testing.T, line []byte) {
		var scanned, parsed Client
		size, ok := new(scanner).scan(line, &scanned)
		if !ok {
			return
		}
		if want, err := parse(line, &parsed); err != nil || size != want || !reflect.DeepEqual(scanned, parsed) {
			t.Errorf("%s is scanned as %+v with %d bytes, and parsed as %+v with %d (%v)", line, scanned, size, parsed, want, err)
		}
	})
}

// FuzzSkim holds the skimmer to the general parser.
func FuzzSkim(f *testing.F) {
	for _, line := range lines {
		fuzzing.Add(f, []byte(line))
	}
	f.Fuzz(func(t *testing.T, line []byte) {
		var skimmed, parsed Client
		var s skimmer
		fuzzing.LibraryAllocs(t, len(line), func() {
			s = skimmer{}
			s.write(line)
		})
		size, why := s.reject(&skimmed, usage("a limit"))
		want, err := parse(line, &parsed)
		if err != nil || errors.As(why, new(BrokenError)) && bytes.Contains(line, []byte(`\u00`)) {
			return
		}
		if size != want || skimmed.Type != parsed.Type || skimmed.Ref != parsed.Ref {
			t.Errorf("%s is skimmed as %+v with %d bytes (%v), and parsed as %+v with %d", line, skimmed, size, why, parsed, want)
		}
	})
}

// FuzzText checks that a frame that was read can be written and read again.
func FuzzText(f *testing.F) {
	for _, line := range lines {
		fuzzing.Add(f, []byte(line))
	}
	f.Fuzz(func(t *testing.T, text []byte) {
		var first, second Client
		fuzzing.LibraryAllocs(t, len(text), func() { _ = ParseText(text, &first) })
		if ParseText(text, &first) != nil {
			return
		}
		written := first.Append(nil)
		if err := NewReader(bytes.NewReader(written)).ReadClient(&second); err != nil || !bytes.Equal(second.Append(nil), written) {
			t.Errorf("%s is written as %s, and then as %s (%v)", text, written, second.Append(nil), err)
		}
	})
}

// FuzzStream checks that the frames of a stream do not depend on how it is cut.
func FuzzStream(f *testing.F) {
	fuzzing.Add(f, []byte(lines[0]+"\nabc\n"+lines[2]+"\r\n\n\n"+lines[5]+"\n\n\n\n\n"+lines[6]+"\n"+lines[7]+"\n"))
	fuzzing.Add(f, []byte(`{"type":"send","size":9223372036854775807}`+"\nabc"))
	fuzzing.Add(f, []byte(`{"type":"flush","size":2}`+"\nab\n"+lines[3]))
	f.Fuzz(func(t *testing.T, stream []byte) {
		whole, cut := readAll(bytes.NewReader(stream)), readAll(iotest.OneByteReader(bytes.NewReader(stream)))
		if !slices.Equal(whole, cut) {
			t.Errorf("%q has the frames %q, and byte by byte %q", stream, whole, cut)
		}
	})
}

// FuzzAgent checks that reading ends for any stream, and that a frame which repeats a line is read like the first.
func FuzzAgent(f *testing.F) {
	fuzzing.Add(f, []byte(`{"type":"message","ref":1,"message":{"kind":"publish","from":"a","topic":"t","headers":{"a":"b"}},"size":2}`+"\nab\n"))
	fuzzing.Add(f, []byte(`{"type":"result","ref":"r","body_base64":"/w=="}`+"\n"+`{"type":"fault","error":{"code":"busy"},"size":-2}`+"\n"))
	f.Fuzz(func(t *testing.T, stream []byte) {
		remembering, forgetting := NewReader(bytes.NewReader(slices.Repeat(stream, 2))), NewReader(bytes.NewReader(slices.Repeat(stream, 2)))
		for range 2*len(stream) + 1 {
			var got, want Agent
			forgetting.repeat = repeat{}
			err, wantErr := remembering.ReadAgent(&got), forgetting.ReadAgent(&want)
			if (err == nil) != (wantErr == nil) || !reflect.DeepEqual(got, want) {
				t.Fatalf("got %+v (%v), want %+v (%v)", got, err, want, wantErr)
			}
			if err != nil {
				return
			}
		}
		t.Error("it has more frames than bytes")
	})
}
