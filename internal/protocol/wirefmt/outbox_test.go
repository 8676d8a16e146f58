package wirefmt

import (
	"bytes"
	"errors"
	"math"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"
	"unsafe"

	"github.com/parley-mesh/parley/internal/protocol/scan"
	"github.com/parley-mesh/parley/internal/protocol/valid"
	"github.com/parley-mesh/parley/internal/testutil/fuzzing"
)

var (
	someStream = OutboxStream{1, 2, 3, 15: 0xff}

	goldenBatches = map[string]OutboxBatch{
		"outbox-batch-empty": {Stream: someStream, First: 1},
		"outbox-batch-one": {Stream: someStream, Acked: 41, First: 42, Items: []OutboxItem{
			{Put: time.UnixMilli(1_760_000_000_123), Topic: "orders", Body: []byte("hello")}}},
		"outbox-batch-streamed": {Stream: someStream, Acked: 41, First: 90, Streamed: true, Items: []OutboxItem{{Skip: 1, Reason: SkipGone}}},
		"outbox-batch-headers":  {Stream: someStream, First: 1, Items: []OutboxItem{*sampleOutboxJob().Item}},
		"outbox-batch-mixed": {Stream: someStream, Acked: 7, First: 8, Items: []OutboxItem{
			{Skip: 3, Reason: SkipExpired},
			{TTL: 1500 * time.Millisecond, Put: time.UnixMilli(1), Topic: "ü", Key: "order-17", Body: []byte{0, 0xff}},
			{Skip: math.MaxUint32, Reason: SkipLost},
			{Put: time.UnixMilli(0)}}},
	}
	goldenOutboxReplies = map[string]OutboxReply{
		"outbox-reply-taken":  {Inbox: [16]byte{9}, Last: 42, Check: 0xdeadbeef, Most: 1<<20 + 1<<10},
		"outbox-reply-failed": {Inbox: [16]byte{9}, Verdict: OutboxFailed, Last: 17, Skipped: []OutboxRange{{8, 10}, {12, 12}, {17, 17}}, Text: "no such account"},
	}
)

func TestGoldenOutbox(t *testing.T) {
	for name, want := range goldenBatches {
		b, err := want.Append(nil)
		if err != nil {
			t.Fatal(name, err)
		}
		got, err := ParseOutboxBatch(golden(t, name, b))
		if err != nil || !reflect.DeepEqual(got, want) {
			t.Errorf("%s: %v\nparsed %+v\n  want %+v", name, err, got, want)
		}
	}
	for name, want := range goldenOutboxReplies {
		b, err := want.Append(nil)
		if err != nil {
			t.Fatal(name, err)
		}
		got, err := ParseOutboxReply(golden(t, name, b))
		if err != nil || !reflect.DeepEqual(got, want) {
			t.Errorf("%s: %v\nparsed %+v\n  want %+v", name, err, got, want)
		}
	}
}

func TestOutboxRejectsInvalidBatchesAndReplies(t *testing.T) {
	item := func(it OutboxItem) OutboxBatch {
		return OutboxBatch{Stream: someStream, First: 1, Items: []OutboxItem{it}}
	}
	for name, b := range map[string]OutboxBatch{
		"no stream":                {First: 1},
		"a gap":                    {Stream: someStream, Acked: 1, First: 3},
		"sequence overflow":        {Stream: someStream, Acked: math.MaxUint64, First: 0},
		"too many":                 {Stream: someStream, First: 1, Items: make([]OutboxItem, MaxOutboxItems+1)},
		"skips too far":            item(OutboxItem{Skip: math.MaxUint64, Reason: SkipExpired}),
		"no reason":                item(OutboxItem{Skip: 1}),
		"unknown reason":           item(OutboxItem{Skip: 1, Reason: SkipLost + 1}),
		"long topic":               item(OutboxItem{Put: time.UnixMilli(1), Topic: strings.Repeat("x", valid.MaxTopic+1)}),
		"long key":                 item(OutboxItem{Put: time.UnixMilli(1), Key: strings.Repeat("x", MaxOutboxKey+1)}),
		"control character in key": item(OutboxItem{Put: time.UnixMilli(1), Key: "\n"}),
		"before 1970":              item(OutboxItem{}),
	} {
		if got, err := b.Append([]byte("as it was")); !errors.As(err, new(*scan.FormatError)) || string(got) != "as it was" {
			t.Errorf("%s: got %q, %v; want dst unchanged and a FormatError", name, got, err)
		}
	}
	for name, r := range map[string]OutboxReply{
		"unknown verdict": {Verdict: OutboxDiverged + 1},
		"backwards":       {Last: 9, Skipped: []OutboxRange{{5, 4}}},
		"overlap":         {Last: 9, Skipped: []OutboxRange{{1, 4}, {4, 5}}},
		"beyond Last":     {Last: 9, Skipped: []OutboxRange{{9, 10}}},
		"starts at zero":  {Last: 9, Skipped: []OutboxRange{{0, 1}}},
	} {
		if _, err := r.Append(nil); !errors.As(err, new(*scan.FormatError)) {
			t.Errorf("%s: got %v, want a FormatError", name, err)
		}
	}
	if b := goldenFiles(t, "outbox-batch-one")[0]; true {
		b[0] = streamedVersion + 1
		if _, err := ParseOutboxBatch(b); !errors.As(err, new(*VersionError)) {
			t.Errorf("unknown version: got %v, want a VersionError", err)
		}
	}
}

func TestOutboxCheck(t *testing.T) {
	base := OutboxItem{Put: time.UnixMilli(5), Topic: "ab", Key: "c", Body: []byte("d")}
	sum := OutboxCheck(&base)
	for _, other := range []OutboxItem{
		{Put: time.UnixMilli(6), Topic: "ab", Key: "c", Body: []byte("d")},
		{Put: time.UnixMilli(5), Topic: "a", Key: "bc", Body: []byte("d")},
		{Put: time.UnixMilli(5), Topic: "ab", Key: "c", Body: []byte("e")},
	} {
		if OutboxCheck(&other) == sum {
			t.Errorf("%+v has the same checksum as %+v", other, base)
		}
	}
	base.TTL = time.Second
	if OutboxCheck(&base) != sum {
		t.Error("changing the TTL changed the checksum")
	}
}

// batchMemory is the most memory that a batch's OutboxItem structs can use. It needs a separate allowance, because an
// item can be much larger in memory than on the wire.
const batchMemory = MaxOutboxItems * int(unsafe.Sizeof(OutboxItem{}))

func TestOutboxBatchMemory(t *testing.T) {
	for name, densest := range map[string]OutboxItem{"skips": {Skip: 1, Reason: SkipGone}, "messages": {Put: time.UnixMilli(5)}} {
		o := OutboxBatch{Stream: someStream, First: 1, Items: slices.Repeat([]OutboxItem{densest}, MaxOutboxItems)}
		b, err := o.Append(nil)
		if err != nil {
			t.Fatal(name, err)
		}
		fuzzing.AllocsWithin(t, batchMemory+len(b), func() { _, _ = ParseOutboxBatch(b) })
	}
}

func FuzzParseOutboxBatch(f *testing.F) {
	for _, b := range goldenFiles(f, "outbox-batch-") {
		fuzzing.Add(f, b)
		fuzzing.Add(f, b[:len(b)-1])
	}
	f.Fuzz(func(t *testing.T, b []byte) {
		fuzzing.AllocsWithin(t, batchMemory+2*len(b)+64<<10, func() { _, _ = ParseOutboxBatch(b) })
		o, err := ParseOutboxBatch(b)
		if err != nil {
			wantTyped(t, err)
			return
		}
		again, err := o.Append(nil)
		if err != nil || !bytes.Equal(again, b) {
			t.Errorf("round trip: error %v\n got %x\nwant %x", err, again, b)
		}
	})
}

func FuzzParseOutboxReply(f *testing.F) {
	for _, b := range goldenFiles(f, "outbox-reply-") {
		fuzzing.Add(f, b)
		fuzzing.Add(f, b[:len(b)-1])
	}
	f.Fuzz(func(t *testing.T, b []byte) {
		fuzzing.Allocs(t, len(b), func() { _, _ = ParseOutboxReply(b) })
		r, err := ParseOutboxReply(b)
		if err != nil {
			wantTyped(t, err)
			return
		}
		again, err := r.Append(nil)
		if err != nil || !bytes.Equal(again, b) {
			t.Errorf("round trip: error %v\n got %x\nwant %x", err, again, b)
		}
	})
}
