package frame

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"reflect"
	"slices"
	"strings"
	"testing"
	"testing/iotest"
	"time"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/testutil/fuzzing"
)

// scannedLines are typical client frames, which the fast scanner must accept.
var scannedLines = []string{
	`{"type":"request","node":"n","topic":"t","headers":{"traceparent":"00-0a-01","B":"{,:}","a":""},"ref":1,"size":3}`,
	`{"type":"send","node":"@g","ttl":"5000ms","key":"k","owner":"o","wait":true,"idempotent":false,"ref":1}`,
	`{"type":"publish","topic":"t","headers":{"a":"b"},"keep":true,"size":0}`,
	`{"type":"push","node":"n","headers":{"a":"b"},"headers":{"c":"d"},"wait":true,"wait":false}`,
	`{"type":"outbox","node":"@g","topic":"t","timeout":"1s","force":true,"result":true,"delay":"1ns","attempts":3,"ref":1,"size":3}`,
	`{"type":"answer","ref":1,"seq":2,"no_result":true}`,
}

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

// FuzzScan checks that the scanner agrees with the general parser.
func FuzzScan(f *testing.F) {
	for _, line := range slices.Concat(lines, scannedLines) {
		fuzzing.Add(f, []byte(line))
	}
	f.Fuzz(func(t *testing.T, line []byte) { compareScan(t, line) })
}

func compareScan(t *testing.T, line []byte) (isScanned bool) {
	var scanned, parsed FromClient
	size, ok := new(scanner).scan(line, &scanned)
	if !ok {
		return false
	}
	if want, err := parse(line, &parsed); err != nil || size != want || !reflect.DeepEqual(scanned, parsed) {
		t.Errorf("%s is scanned as %+v with %d bytes, and parsed as %+v with %d (%v)", line, scanned, size, parsed, want, err)
	}
	return true
}

func TestOptionsAreScanned(t *testing.T) {
	for _, line := range scannedLines {
		if !compareScan(t, []byte(line)) {
			t.Errorf("%s is not scanned", line)
		}
	}
}

// The scanner must agree with the parser on every combination of frame type and field. A fuzzer would take long to find
// them all.
func TestScanOfEveryField(t *testing.T) {
	values := []string{
		``, `true`, `false`, `null`, `0`, `1`, `1.5`, `4294967296`, `""`, `"1s"`, `"0s"`, `"a\n"`, `"é"`, `{}`, `}`, `{"a":"b"}`, `{"a":"b",}`,
		`{"a":"b","a":"c"}`, `{"a":"b","A":"c"}`, `{"a b":""}`, `{"a":"\u0062"}`, `{"a":1}`, `{"a":"` + strings.Repeat("x", codec.MaxHeaderBytes) + `"}`,
	}
	many := `{"a":""`
	for i := range codec.MaxHeaders {
		many += fmt.Sprintf(`,"a%d":""`, i)
		values = append(values, many+"}")
	}
	names := make(map[string]bool)
	for _, layout := range layouts {
		for _, field := range layout.fields {
			names[field.name] = true
		}
	}
	for kind := range layouts {
		for name := range names {
			for _, value := range values {
				compareScan(t, fmt.Appendf(nil, `{"type":%q,%q:%s}`, kind, name, value))
			}
		}
	}
}

// FuzzAppend checks that the encoders agree with package json.
func FuzzAppend(f *testing.F) {
	fuzzing.Add(f, []byte("traceparent|00-0a-01|B|"))
	fuzzing.Add(f, []byte("a|<\"é\u2028\\>|b|&"))
	fuzzing.Add(f, []byte("@g/1|alive|\xff"))
	f.Fuzz(func(t *testing.T, data []byte) {
		compare := func(got, want []byte) {
			var gotValue, wantValue any
			if err := errors.Join(json.Unmarshal(got, &gotValue), json.Unmarshal(want, &wantValue)); err != nil || !reflect.DeepEqual(gotValue, wantValue) {
				t.Errorf("got %s, want %s (%v)", got, want, err)
			}
		}
		texts := strings.Split(string(data), "|")
		h, _ := codec.NewHeaders(texts...)
		compare(appendHeaders(nil, h), appendJSON(nil, h))
		if len(texts) < 3 {
			return
		}
		stored := api.Stored{ID: texts[0], Receiver: texts[1], Warning: texts[2], Similar: texts[3:]}
		result := FromAgent{Type: TypeResult, Ref: TextRef(texts[0]), Outcome: api.OutcomeStored, Stored: &stored}
		compare(AppendStored(nil, result.Ref, stored), result.Append(nil))
	})
}

// FuzzSkim checks that the skimmer agrees with the general parser.
func FuzzSkim(f *testing.F) {
	for _, line := range lines {
		fuzzing.Add(f, []byte(line))
	}
	f.Fuzz(func(t *testing.T, line []byte) {
		var skimmed, parsed FromClient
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
		var first, second FromClient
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

// FuzzStream checks that the frames of a stream do not depend on the size of the reads.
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

var scannedAgentFrames = [][]byte{
	AppendHandled(nil, NumberRef(1), ""),
	AppendReply(nil, NumberRef(2), "node2", []byte("reply"), true),
	AppendStored(nil, NumberRef(3), api.Stored{ID: "@workers/17", Receiver: "alive"}),
	AppendQueued(nil, NumberRef(3)),
	(&FromAgent{Type: TypeResult, Ref: NumberRef(3), Outcome: api.OutcomeQueued}).Append(nil),
	(&FromAgent{Type: TypeResult, Ref: NumberRef(3), Outcome: api.OutcomeQueued, Published: &api.Published{Topic: "t", Nodes: 12, Complete: true}}).Append(nil),
	AppendMessage(nil, NumberRef(4), 0, &api.Message{Kind: api.KindPublish, From: "a", Topic: "t"}, true),
	AppendMessage(nil, NumberRef(5), 6, &api.Message{
		Time: time.Unix(1e9, 5), Kind: api.KindOutbox, ID: "id", From: "a", Proven: true, Remote: "10.0.0.1:7946", Group: "@g", Topic: "t",
		Headers: traceHeader, JobID: "@g/1", Attempt: 2, WantsResult: true, Deadline: time.Unix(1, 0), Body: []byte("body"),
		Expires: time.Unix(2, 0).UTC(),
	}, true),
}

var traceHeader, _ = codec.NewHeaders("traceparent", "00-01")

// FuzzScanAgent checks that the scanner agrees with the general parser.
func FuzzScanAgent(f *testing.F) {
	for _, frame := range scannedAgentFrames {
		line, _, _ := bytes.Cut(frame, []byte("\n"))
		fuzzing.Add(f, line)
	}
	f.Fuzz(func(t *testing.T, line []byte) { compareAgentScan(t, line) })
}

func compareAgentScan(t *testing.T, line []byte) (isScanned bool) {
	var scanned, parsed FromAgent
	size, ok := new(scanner).scanAgent(line, &scanned)
	if !ok {
		return false
	}
	if want, err := parseAgent(line, &parsed); err != nil || size != want || !reflect.DeepEqual(scanned, parsed) {
		t.Errorf("%s is scanned as %+v with %d bytes, and parsed as %+v with %d (%v)", line, scanned, size, parsed, want, err)
	}
	return true
}

func TestFrequentAgentFramesAreScanned(t *testing.T) {
	for _, frame := range scannedAgentFrames {
		if line, _, _ := bytes.Cut(frame, []byte("\n")); !compareAgentScan(t, line) {
			t.Errorf("%s is not scanned", line)
		}
	}
}

// FuzzAgent checks that reading any stream terminates, and that the line cache does not change the decoded frames.
func FuzzAgent(f *testing.F) {
	fuzzing.Add(f, []byte(`{"type":"message","ref":1,"message":{"kind":"publish","from":"a","topic":"t","headers":{"a":"b"}},"size":2}`+"\nab\n"))
	fuzzing.Add(f, []byte(`{"type":"result","ref":"r","body_base64":"/w=="}`+"\n"+`{"type":"fault","error":{"code":"busy"},"size":-2}`+"\n"))
	f.Fuzz(func(t *testing.T, stream []byte) {
		remembering, forgetting := NewReader(bytes.NewReader(slices.Repeat(stream, 2))), NewReader(bytes.NewReader(slices.Repeat(stream, 2)))
		for range 2*len(stream) + 1 {
			var got, want FromAgent
			forgetting.lastLine = lineCache{}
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
