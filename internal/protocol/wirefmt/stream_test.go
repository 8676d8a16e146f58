package wirefmt

import (
	"bytes"
	"math"
	"reflect"
	"strings"
	"testing"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/protocol/scan"
	"github.com/parley-mesh/parley/internal/testutil/fuzzing"
)

var goldenStreamFrames = map[string]StreamFrame{
	"stream-frame-open":   {ID: NewID(7, 0xfeed), Opener: true, Open: true, ToInstance: 9, Credit: StreamCredit{Limit: 1 << 20}, Text: "files.put"},
	"stream-frame-data":   {ID: NewID(7, 0xfeed), Opener: true, ToInstance: 9, Offset: 0x0102030405, Sum: 0xa0b0c0d0, Credit: StreamCredit{Consumed: 300, Limit: 1 << 20, Bytes: 290, Messages: 5}, Data: []byte("\x05hello")},
	"stream-frame-window": {ID: NewID(7, 0xfeed), Opener: true, Window: 22, ToInstance: 9, Offset: 6, Sum: 1, Credit: StreamCredit{Limit: 1 << 20}, Data: []byte("\x05hello")},
	"stream-frame-fin":    {ID: NewID(7, 0xfeed), Fin: true, ToInstance: 9, Offset: 6, Sum: 1, Credit: StreamCredit{Stopped: true, Consumed: 6, Limit: 6}},
	"stream-frame-reset":  {ID: NewID(7, 0xfeed), ToInstance: math.MaxUint64, Reset: StreamResetHandler, Text: "no space left\n\ton device"},
}

var goldenStreamAcks = map[string]StreamAck{
	"stream-ack-taken":   {Credit: StreamCredit{Consumed: 300, Limit: 1 << 20, Bytes: 290, Messages: 5}},
	"stream-ack-full":    {State: StreamFull, Credit: StreamCredit{Stopped: true, Consumed: maxStream, Limit: maxStream}},
	"stream-ack-unknown": {State: StreamUnknown},
	"stream-ack-ended":   {State: StreamEnded, Reset: StreamResetProgram, Text: "enough"},
}

func TestGoldenStreams(t *testing.T) {
	for name, f := range goldenStreamFrames {
		t.Run(name, func(t *testing.T) {
			b, err := f.Append(nil)
			if err != nil {
				t.Fatal(err)
			}
			got, err := ParseStreamFrame(golden(t, name, b))
			if err != nil || !reflect.DeepEqual(got, f) {
				t.Errorf("parsed %+v, %v\n  want %+v", got, err, f)
			}
			if f.Text == "" && len(b) != StreamOverhead+len(f.Data) {
				t.Errorf("got %d bytes for %d bytes of data, want an overhead of %d", len(b), len(f.Data), StreamOverhead)
			}
		})
	}
	for name, a := range goldenStreamAcks {
		t.Run(name, func(t *testing.T) {
			b, err := a.Append(nil)
			if err != nil {
				t.Fatal(err)
			}
			got, err := ParseStreamAck(golden(t, name, b))
			if err != nil || !reflect.DeepEqual(got, a) {
				t.Errorf("parsed %+v, %v\n  want %+v", got, err, a)
			}
		})
	}
}

func TestStreamFrameRefuses(t *testing.T) {
	data := goldenStreamFrames["stream-frame-data"]
	for name, row := range map[string]struct {
		change func(*StreamFrame)
		want   any
	}{
		"no instance":            {func(f *StreamFrame) { f.ToInstance = 0 }, errZero},
		"open from the acceptor": {func(f *StreamFrame) { f.Open, f.Opener, f.Offset, f.Sum, f.Data = true, false, 0, 0, nil }, scan.ErrFlags},
		"open with data":         {func(f *StreamFrame) { f.Open, f.Offset, f.Sum = true, 0, 0 }, scan.ErrTrailing},
		"open and fin":           {func(f *StreamFrame) { f.Open, f.Fin, f.Offset, f.Sum, f.Data = true, true, 0, 0, nil }, scan.ErrFlags},
		"topic":                  {func(f *StreamFrame) { f.Open, f.Offset, f.Sum, f.Data, f.Text = true, 0, 0, nil, "a\x00" }, new(*codec.NameError)},
		"reset with data":        {func(f *StreamFrame) { f.Reset = StreamResetProgram }, scan.ErrTrailing},
		"reset and fin":          {func(f *StreamFrame) { f.Reset, f.Fin, f.Data = StreamResetProgram, true, nil }, scan.ErrFlags},
		"unknown reset":          {func(f *StreamFrame) { f.Reset, f.Data = StreamResetClosing+1, nil }, scan.ErrStatus},
		"window":                 {func(f *StreamFrame) { f.Window = maxStreamWindow + 1 }, new(*codec.LimitError)},
		"text":                   {func(f *StreamFrame) { f.Text = "x" }, scan.ErrTrailing},
		"offset":                 {func(f *StreamFrame) { f.Offset = maxStream + 1 }, new(*codec.LimitError)},
		"offset overflow":        {func(f *StreamFrame) { f.Offset = math.MaxUint64 }, new(*codec.LimitError)},
		"limit under consumed":   {func(f *StreamFrame) { f.Credit.Limit = 299 }, errCredit},
		"more bytes than sent":   {func(f *StreamFrame) { f.Credit.Bytes = 301 }, errCredit},
		"credit overflow":        {func(f *StreamFrame) { f.Credit.Limit = math.MaxUint64 }, errCredit},
	} {
		t.Run(name, func(t *testing.T) {
			f := data
			row.change(&f)
			b, err := f.Append([]byte("dst"))
			wantError(t, err, row.want, "malformed stream frame: ")
			if string(b) != "dst" {
				t.Errorf("got dst %q, want it unchanged", b)
			}
		})
	}
	long := StreamFrame{ID: data.ID, ToInstance: 1, Reset: StreamResetHandler, Text: strings.Repeat("x", 2*MaxText) + "\x1b"}
	b, err := long.Append(nil)
	if err != nil || len(b) != StreamOverhead+MaxText {
		t.Errorf("long reset text: got %d bytes, %v; want StreamOverhead+MaxText bytes", len(b), err)
	}
}

func TestParseStreamRejectsEveryTruncation(t *testing.T) {
	for name, f := range goldenStreamFrames {
		b, _ := f.Append(nil)
		for n := range StreamOverhead + len(f.Text) {
			if _, err := ParseStreamFrame(b[:n:n]); err == nil {
				t.Errorf("%s: the first %d bytes parsed without an error", name, n)
			}
		}
	}
	for name, a := range goldenStreamAcks {
		b, _ := a.Append(nil)
		for n := range b {
			if _, err := ParseStreamAck(b[:n:n]); err == nil {
				t.Errorf("%s: the first %d bytes parsed without an error", name, n)
			}
		}
		if _, err := ParseStreamAck(append(b, 0)); err == nil {
			t.Errorf("%s: a trailing byte was accepted", name)
		}
	}
}

func FuzzParseStream(f *testing.F) {
	for _, b := range goldenFiles(f, "stream-") {
		fuzzing.Add(f, b)
		fuzzing.Add(f, b[:len(b)-1])
		fuzzing.Add(f, append(b, 0))
	}
	f.Fuzz(func(t *testing.T, b []byte) {
		fuzzing.Allocs(t, len(b), func() {
			_, _ = ParseStreamFrame(b)
			_, _ = ParseStreamAck(b)
		})
		if frame, err := ParseStreamFrame(b); err != nil {
			wantTyped(t, err)
		} else if again, err := frame.Append(nil); err != nil || !bytes.Equal(again, b) {
			t.Errorf("frame round trip: error %v\n got %x\nwant %x", err, again, b)
		}
		if ack, err := ParseStreamAck(b); err != nil {
			wantTyped(t, err)
		} else if again, err := ack.Append(nil); err != nil || !bytes.Equal(again, b) {
			t.Errorf("ack round trip: error %v\n got %x\nwant %x", err, again, b)
		}
	})
}
