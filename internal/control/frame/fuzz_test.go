package frame

import (
	"bytes"
	"encoding/json"
	"errors"
	"reflect"
	"slices"
	"strings"
	"testing"
	"testing/iotest"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/testutil/fuzzing"
)

var lines = []string{
	`{"type":"push","ref":17,"owner":"1.5s","headers":{"a":"1.5s"},"size":3}`, `{"type":"send","headers":{"a":"1.5s","b":null},"owner_base64":"/w=="}`,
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
		published := FromAgent{Type: TypeResult, Outcome: api.OutcomeQueued, Published: &api.Published{Topic: texts[0], Nodes: len(data), Complete: true, Down: texts[3:]}}
		compare(published.Append(nil), appendJSON(nil, &published))
		compare(AppendStored(nil, result.Ref, stored), result.Append(nil))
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
		if err := NewReader(bytes.NewReader(written)).ReadClient(&second); err != nil || !bytes.Equal(second.Append(nil), written) || second.Ref != first.Ref || second.SendOptions != first.SendOptions || !bytes.Equal(second.Body, first.Body) {
			t.Errorf("%s is written as %s, and then as %s (%v)", text, written, second.Append(nil), err)
		}
	})
}

// FuzzStream checks that the frames of a stream do not depend on the size of the reads.
func FuzzStream(f *testing.F) {
	fuzzing.Add(f, []byte(lines[2]+"\nabc\n"+lines[4]+"\r\n\n\n"+lines[7]+"\n\n\n\n\n"+lines[8]+"\n"+lines[9]+"\n"))
	fuzzing.Add(f, []byte(`{"type":"send","size":9223372036854775807}`+"\nabc"))
	fuzzing.Add(f, []byte(`{"type":"flush","size":2}`+"\nab\n"+lines[5]))
	f.Fuzz(func(t *testing.T, stream []byte) {
		whole, cut := readAll(bytes.NewReader(stream)), readAll(iotest.OneByteReader(bytes.NewReader(stream)))
		if !slices.Equal(whole, cut) {
			t.Errorf("%q has the frames %q, and byte by byte %q", stream, whole, cut)
		}
	})
}

// FuzzClientCache checks that a line is parsed alike, whichever line came before it.
func FuzzClientCache(f *testing.F) {
	for _, line := range lines {
		for _, value := range []string{"2", "01", `"x"`, `""`, "null", "1e3", "99999999999999999999", `"\"`, `1,"key":"k"`} {
			fuzzing.Add(f, []byte(line+"\n"+strings.Replace(line, "17", value, 1)+"\n"+strings.Replace(line, "3}", value+"}", 1)+"\n"+strings.Replace(line, `"1.5s"`, value, 1)))
		}
	}
	f.Fuzz(func(t *testing.T, stream []byte) {
		var cached clientParser
		for line := range bytes.SplitSeq(stream, []byte("\n")) {
			var got, want FromClient
			size, err := cached.parse(line, &got)
			wantSize, wantErr := new(clientParser).parse(line, &want)
			if size != wantSize || !reflect.DeepEqual(err, wantErr) || !reflect.DeepEqual(got, want) {
				t.Fatalf("%s: got %+v with %d bytes (%v), want %+v with %d (%v)", line, got, size, err, want, wantSize, wantErr)
			}
		}
	})
}

// FuzzAgentMessage checks that messages are read as they were written.
func FuzzAgentMessage(f *testing.F) {
	fuzzing.Add(f, []byte("id|topic|body|other|topic|\xff\n|\"é|t|"))
	f.Fuzz(func(t *testing.T, data []byte) {
		for _, raw := range []bool{false, true} {
			var stream bytes.Buffer
			r := NewReader(&stream)
			for parts := range slices.Chunk(strings.Split(string(data), "|"), 3) {
				if len(parts) < 3 || len(data) > maxCachedLine {
					break
				}
				m := api.Message{ID: strings.ToValidUTF8(parts[0], ""), Topic: strings.ToValidUTF8(parts[1], ""), Body: []byte(parts[2])}
				seq := uint64(len(m.Body))
				stream.Write(AppendMessage(nil, NumberRef(1), seq, &m, raw))
				var got FromAgent
				if err := r.ReadAgent(&got); err != nil || got.Seq != seq || !reflect.DeepEqual(got.Message, m) {
					t.Fatalf("got %+v (%v), want %+v", got, err, m)
				}
			}
		}
	})
}

// FuzzAgent checks that reading any stream terminates, and that the line cache does not change the decoded frames.
func FuzzAgent(f *testing.F) {
	fuzzing.Add(f, []byte(`{"type":"message","ref":1,"message":{"kind":"publish","from":"a","topic":"t","headers":{"a":"b"}},"size":2}`+"\nab\n"))
	for _, s := range agentSamples {
		fuzzing.Add(f, s.append(s.append(nil, 9), 10))
	}
	fuzzing.Add(f, []byte(`{"type":"result","ref":"r","body_base64":"/w=="}`+"\n"+`{"type":"fault","error":{"code":"busy"},"size":-2}`+"\n"))
	f.Fuzz(func(t *testing.T, stream []byte) {
		remembering, forgetting := NewReader(bytes.NewReader(slices.Repeat(stream, 2))), NewReader(bytes.NewReader(slices.Repeat(stream, 2)))
		for range 2*len(stream) + 1 {
			var got, want FromAgent
			forgetting.agent = parserPair[agentParser]{}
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
