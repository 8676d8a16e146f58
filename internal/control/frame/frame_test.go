package frame

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"reflect"
	"slices"
	"strings"
	"testing"
	"testing/iotest"
	"time"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
)

// readAll returns a description of each frame in source, followed by the error that ended the stream.
func readAll(source io.Reader) (frames []string) {
	r := NewReader(source)
	for {
		var f FromClient
		err := r.ReadClient(&f)
		fault, isFault := errors.AsType[*api.Fault](err)
		switch {
		case err == nil:
			frames = append(frames, fmt.Sprintf("%s %s %.20q", f.Type, f.Ref, f.Body))
		case errors.As(err, new(BrokenError)):
			return append(frames, "broken: "+string(fault.Code))
		case isFault:
			frames = append(frames, fmt.Sprintf("%s %s %s", f.Type, f.Ref, fault.Code))
		default:
			return append(frames, err.Error())
		}
	}
}

func TestReadClientParsesOrRejectsFrames(t *testing.T) {
	const flush = `{"type":"flush","ref":9}` + "\n"
	raw := func(fields string, size int) string {
		return fmt.Sprintf(`{"type":"send","ref":1,%s"size":%d}`+"\n%s\n", fields, size, strings.Repeat("\n", size))
	}
	for name, test := range map[string]struct{ stream, want string }{
		"raw":                  {raw("", 2) + flush, `send 1 "\n\n"|flush 9 ""|EOF`},
		"raw and empty":        {raw("", 0) + flush, `send 1 ""|flush 9 ""|EOF`},
		"text":                 {`{ "body": "t\u00e9", "ref": "a", "type": "send" }` + "\n", `send "a" "té"|EOF`},
		"base64":               {`{"type":"send","ref":0,"body_base64":"/w=="}` + "\n", `send 0 "\xff"|EOF`},
		"days":                 {raw(`"ttl":"1d12h",`, 0), `send 1 ""|EOF`},
		"CRLF and empty line":  {"\r\n\n" + `{"type":"send","ref":1,"size":1}` + "\r\nx\n" + flush, `send 1 "x"|flush 9 ""|EOF`},
		"largest body":         {raw("", api.MaxMessage) + flush, `send 1 "` + strings.Repeat(`\n`, 20) + `"|flush 9 ""|EOF`},
		"too large":            {raw("", api.MaxMessage+1) + flush, `send 1 too_large|flush 9 ""|EOF`},
		"far too large":        {raw("", 3*api.MaxMessage) + flush, `send 1 too_large|flush 9 ""|EOF`},
		"unknown field":        {raw(`"nod":"x",`, 3) + flush, `send 1 usage|flush 9 ""|EOF`},
		"wrong type of field":  {raw(`"wait":"yes",`, 3) + flush, `send 1 usage|flush 9 ""|EOF`},
		"two bodies":           {raw(`"body":"x",`, 3) + flush, `send 1 usage|flush 9 ""|EOF`},
		"body of a flush":      {`{"type":"flush","ref":1,"size":1}` + "\nx\n" + flush, `flush 1 usage|flush 9 ""|EOF`},
		"wrong ref":            {`{"type":"send","ref":1.5}` + "\n" + flush, `send "" usage|flush 9 ""|EOF`},
		"hello of the future":  {`{"type":"hello","ref":1,"later":[1]}` + "\n", `hello 1 ""|EOF`},
		"size in characters":   {`{"type":"send","size":1}` + "\né\n" + flush, "broken: usage"},
		"negative size":        {`{"type":"send","size":-1}` + "\n" + flush, "broken: usage"},
		"no JSON":              {"PING\n" + flush, "broken: usage"},
		"no object":            {"[]\n" + flush, "broken: usage"},
		"endless line":         {strings.Repeat("x", 2*MaxLine), "broken: too_large"},
		"many members":         {raw(`"headers":[`+strings.Repeat(`"}",`, 600)+`1],`, 3) + flush, `send 1 usage|flush 9 ""|EOF`},
		"deep":                 {raw(`"x":`+strings.Repeat(`{"size":`, 99)+"7"+strings.Repeat("}", 99)+",", 3) + flush, `send 1 usage|flush 9 ""|EOF`},
		"long key":             {raw(`"`+strings.Repeat(`\"`, 2000)+`":1,`, 3) + flush, `send 1 usage|flush 9 ""|EOF`},
		"long line":            {`{ "body": "` + strings.Repeat("x", 2*MaxLine) + `", "type": "send", "ref": "a,b" }` + "\r\n" + flush, "broken: too_large"},
		"large text":           {`{"body":"` + strings.Repeat("x", api.MaxMessage+1) + `","type":"send","ref":1}` + "\n" + flush, `send 1 too_large|flush 9 ""|EOF`},
		"field given twice":    {raw(`"ref":null,"ref":2,"wait":true,"wait":false,`, 1) + flush, `send 2 "\n"|flush 9 ""|EOF`},
		"type given twice":     {raw(`"type":"publish","keep":true,`, 0) + flush, `publish 1 ""|flush 9 ""|EOF`},
		"upper case":           {raw(`"Topic":"t",`, 3) + flush, `send 1 usage|flush 9 ""|EOF`},
		"lone surrogate":       {`{"type":"send","ref":"\ud800","body":"\udc00"}` + "\n", "send \"\ufffd\" \"\ufffd\"|EOF"},
		"escaped type":         {`{"type":"s\u0065nd","ref":1}` + "\n", `send 1 ""|EOF`},
		"not UTF-8":            {raw("\"key\":\"\xff\",", 3) + flush, "broken: usage"},
		"text after the frame": {`{"type":"flush"}}` + "\n" + flush, "broken: usage"},
		"ref after an error":   {`{"type":"send","wait":1,"size":1,"ref":2}` + "\nx\n" + flush, `send 2 usage|flush 9 ""|EOF`},
		"deep and unfinished":  {`{"ref":1,"x":` + strings.Repeat("[", 99) + "\n" + flush, "broken: usage"},
		"half a line":          {flush + `{"type"`, `flush 9 ""|unexpected EOF`},
		"half a body":          {`{"type":"send","size":5}` + "\nab", "unexpected EOF"},
	} {
		sources := map[string]io.Reader{"whole": strings.NewReader(test.stream), "in halves": iotest.HalfReader(strings.NewReader(test.stream))}
		if len(test.stream) < 1000 {
			sources["by bytes"] = iotest.OneByteReader(strings.NewReader(test.stream))
		}
		for how, source := range sources {
			if got := strings.Join(readAll(source), "|"); got != test.want {
				t.Errorf("%s, read %s: got %s, want %s", name, how, got, test.want)
			}
		}
	}
}

func TestErrorsSayWhatToWrite(t *testing.T) {
	for line, want := range map[string]string{
		`{"type":"publsh"}`:                               "did you mean publish?",
		`{"type":"send","tpic":"x"}`:                      "did you mean topic?",
		`{"type":"send","timeout":5}`:                     `timeout must be a positive duration, such as "500ms"`,
		`{"type":"send","ttl":"soon"}`:                    `"soon" is not a positive duration`,
		`{"type":"send","headers":{"a":1}}`:               "headers must be an object of strings",
		`{"type":"listen","topics":"a"}`:                  "topics must be a list of strings",
		`{"type":"send","node":"@g","owner":""}`:          "owner is empty",
		`{"type":"outbox","node":"n","at":""}`:            "at is empty",
		`{"type":"outbox","node":"n","delay":""}`:         "delay is empty",
		`{"type":"broadcast","to":""}`:                    "invalid to",
		`{"type":"flush","ref":-1}`:                       "integer from 0",
		`{"type":"flush","ref":90071992547409930}`:        "integer from 0",
		`{"type":"send","wait":1}`:                        "wait must be true or false",
		`{"type":"send","node":1}`:                        "node must be a string",
		`{"type":"send","headers":{"key":"a","key":"b"}}`: `"key" is given twice`,
		`{"type":"send","headers":{"a b":""}}`:            "headers: the name of header 1",
		`{"type":"send","owner_base64":""}`:               "must not be empty",
		`{"type":"listen","topics":[1]}`:                  "topics must be a list of strings",
		`{"type":"listen","slots":1.5}`:                   "slots must be a whole number",
		`{"type":"answer","seq":-1}`:                      "seq must be a whole number",
		`{"type":"outbox","attempts":0}`:                  "attempts must be from 1",
		`{"type":"outbox","ttl":"0s"}`:                    "not a positive duration",
		`{"type":"publish","node":"n"}`:                   `has no field "node"`,
		`{"type":"send","size":0}`:                        "a text message cannot have a raw body",
	} {
		err := ParseText([]byte(line), new(FromClient))
		if err == nil || !strings.Contains(err.Error(), want) || errors.As(err, new(BrokenError)) {
			t.Errorf("%s: got %v, want %q", line, err, want)
		}
	}
}

// Bodies of random sizes stay intact when they cross the end of the reader's buffer.
func TestBodiesSurviveTheBuffer(t *testing.T) {
	random := testwait.Rand(t.Name())
	var stream []byte
	var bodies [][]byte
	for i := range 300 {
		body := bytes.Repeat([]byte{byte(i)}, random.IntN(1<<random.IntN(19)))
		f := FromClient{Type: TypeAnswer, Seq: 1, Body: body}
		stream, bodies = f.Append(stream), append(bodies, body)
	}
	r := NewReader(readerFunc(func(b []byte) (int, error) {
		n := copy(b[:min(len(b), 1+random.IntN(1<<random.IntN(20)))], stream)
		stream = stream[n:]
		return n, nil
	}))
	for i, want := range bodies {
		var f FromClient
		if err := r.ReadClient(&f); err != nil || !bytes.Equal(f.Body, want) {
			t.Fatalf("frame %d has %d bytes, want %d: %v", i, len(f.Body), len(want), err)
		}
	}
}

type readerFunc func([]byte) (int, error)

func (f readerFunc) Read(b []byte) (int, error) { return f(b) }

func fullMessage(t *testing.T, body string) api.Message {
	headers, err := codec.NewHeaders("a", `"b"`)
	if err != nil {
		t.Fatal(err)
	}
	return api.Message{
		Time: time.Date(2026, 3, 1, 9, 30, 0, 1e8, time.UTC), Kind: api.KindRequest, ID: "1", From: "n\x1b", Topic: `t"é`,
		Body: []byte(body), Group: "@g", Proven: true, Plain: true, Remote: "[::1]:1", Headers: headers,
	}
}

func TestAppendMessageMatchesMessageJSON(t *testing.T) {
	for _, body := range []string{"", "tea\n", "\xff"} {
		m := fullMessage(t, body)
		var got struct{ Message api.MessageJSON }
		if err := json.Unmarshal(AppendMessage(nil, Ref{}, 1, &m, false), &got); err != nil || !reflect.DeepEqual(got.Message, m.JSON()) {
			t.Errorf("got %+v, want %+v: %v", got.Message, m.JSON(), err)
		}
	}
}

func TestAgentFramesAreRead(t *testing.T) {
	for _, raw := range []bool{false, true} {
		first, second := fullMessage(t, "ab"), fullMessage(t, "\xff\n")
		want := []FromAgent{
			{Type: TypeMessage, Ref: NumberRef(0), Seq: 1, Message: first},
			{Type: TypeMessage, Ref: NumberRef(0), Seq: 1, Message: second}, // in raw mode, its JSON line equals the previous frame's
			{Type: TypeResult, Ref: TextRef("r"), Outcome: api.OutcomeHandled, Node: "w", Reply: []byte("\xff")},
			{Type: TypeResult, Outcome: api.OutcomeHandled},
			{Type: TypeFault, Number: 2, Error: &api.Fault{Code: api.CodeBusy, Message: "why"}},
		}
		stream := AppendMessage(nil, NumberRef(0), 1, &first, raw)
		stream = AppendMessage(stream, NumberRef(0), 1, &second, raw)
		stream = AppendReply(stream, TextRef("r"), "w", []byte("\xff"), raw)
		stream = AppendHandled(stream, Ref{}, "")
		r := NewReader(bytes.NewReader(want[4].Append(stream)))
		for _, want := range want {
			var got FromAgent
			if err := r.ReadAgent(&got); err != nil || !reflect.DeepEqual(got, want) {
				t.Errorf("raw %v: got %+v, want %+v: %v", raw, got, want, err)
			}
		}
	}
}

// Frames that differ only in their ref, seq and size come from the line cache, which does not allocate.
func TestSimilarFramesAreNotDecodedAgain(t *testing.T) {
	for _, s := range clientSamples {
		r, f := s.reader(), new(FromClient)
		if allocs := testing.AllocsPerRun(100, func() { _ = r.ReadClient(f) }); allocs > 0 && s.name != "mixed" && s.name != "traced" {
			t.Errorf("%s: got %v allocations, want 0", s.name, allocs)
		}
	}
}

func TestResultsDoNotShareAReceipt(t *testing.T) {
	for _, p := range []api.Published{{Topic: "t", Complete: true}, {Topic: "t", Handled: []string{"a"}}} {
		line := (&FromAgent{Type: TypeResult, Ref: NumberRef(1), Outcome: api.OutcomeQueued, Published: &p}).Append(nil)
		r := NewReader(bytes.NewReader(bytes.Repeat(line, 2)))
		for range 2 {
			var f FromAgent
			if err := r.ReadAgent(&f); err != nil || !reflect.DeepEqual(f.Published, &p) {
				t.Fatalf("got %+v (%v), want %+v", f.Published, err, p)
			}
			f.Published.Topic = "changed"
			clear(f.Published.Handled)
		}
	}
}

func TestOwnerMayBeAnyBytes(t *testing.T) {
	for _, kind := range []string{api.KindSend, api.KindRequest, api.KindPush} {
		sent := FromClient{Type: kind, Node: "@g", Owner: "\xff\x00"}
		var got FromClient
		if err := ParseText(sent.Append(nil), &got); err != nil || got.Owner != sent.Owner || !got.IsForCommands() {
			t.Errorf("%s: got owner %q (%v), want %q for local clients only", kind, got.Owner, err, sent.Owner)
		}
	}
}

// Each field of each struct must set its own part of a FromClient, be written by Append, and treat null as omitted.
func TestEveryFieldSurvivesARoundTrip(t *testing.T) {
	values := []string{`true`, `7`, `"1h"`, `"@g"`, `"/w=="`, `["a","b"]`, `{"slots":1}`, `{"a":"b"}`}
	for _, kind := range append(ClientTypes(), TypeReport) {
		parse := func(fields string) (f FromClient, err error) {
			return f, ParseText([]byte(`{"type":"`+kind+`"`+fields+`}`), &f)
		}
		plain, _ := parse("")
		setBy := map[string]string{string(plain.Append(nil)): "nothing"}
		for name := range structFields(kind) {
			if name == "type" || name == "size" {
				continue
			}
			if f, err := parse(`,"` + name + `":null`); err != nil || !reflect.DeepEqual(f, plain) {
				t.Errorf("%s: a null %s gives %+v (%v)", kind, name, f, err)
			}
			i := slices.IndexFunc(values, func(value string) bool {
				_, err := parse(`,"` + name + `":` + value)
				return err == nil
			})
			f, _ := parse(`,"` + name + `":` + values[i])
			written := f.Append(nil)
			var again FromClient
			if err := NewReader(bytes.NewReader(written)).ReadClient(&again); err != nil || !reflect.DeepEqual(again, f) {
				t.Errorf("%s: %s is written as %s (%v)", kind, name, written, err)
			}
			if other := setBy[string(written)]; other != "" || !bytes.Contains(written, []byte(`"`+name+`"`)) && f.Body == nil {
				t.Errorf("%s: %s is written as %s, like %q", kind, name, written, other)
			}
			setBy[string(written)] = name
		}
	}
}

func TestMessagesHaveThePublicOptions(t *testing.T) {
	for _, kind := range ClientTypes() {
		for _, option := range api.PublicOptions(kind) {
			if !slices.Contains(Fields(kind), option.Name) {
				t.Errorf("%s lacks %s", kind, option.Name)
			}
		}
	}
}
