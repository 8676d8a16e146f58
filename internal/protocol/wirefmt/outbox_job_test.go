package wirefmt

import (
	"bytes"
	"encoding/hex"
	"reflect"
	"strings"
	"testing"
	"time"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/testutil/fuzzing"
)

func sampleOutboxJob() OutboxJob {
	h, _ := codec.NewHeaders("a", "b")
	return OutboxJob{
		ID: [16]byte{0xaa}, Seq: 1, Attempt: 2, Instance: 3, Acks: [][16]byte{{0xbb}},
		Item: &OutboxItem{TTL: time.Second, Put: time.UnixMilli(4), Topic: "t", Key: "k", Body: []byte("x"), Headers: h},
	}
}

func TestOutboxJobBytes(t *testing.T) {
	want := strings.Join(strings.Fields(`01 01 aa000000000000000000000000000000
		0000000000000001 0000000000000002 0000000000000003 bb000000000000000000000000000000
		03 0005 01 0001 61 62
		01 000003e8 0000000000000004 01 01 00000001 74 6b 78`), "")
	job := sampleOutboxJob()
	b, err := job.Append(nil)
	if err != nil || hex.EncodeToString(b) != want || len(b) != 42+16+job.Item.Size() {
		t.Fatalf("got %x, %v; want %s", b, err, want)
	}
	if got, err := ParseOutboxJob(b); err != nil || !reflect.DeepEqual(got, job) {
		t.Errorf("got %+v, %v; want %+v", got, err, job)
	}
	if b := (OutboxResult{State: AttemptLost, Most: 258, Text: "no"}).Append(nil); hex.EncodeToString(b) != "0104000001026e6f" {
		t.Errorf("got result %x, want 0104000001026e6f", b)
	}
}

func TestIsolatedOutboxJobBytes(t *testing.T) {
	job := sampleOutboxJob()
	want, _ := job.Append(nil)
	count := want[1]
	for bits, isStrict := range map[byte]bool{0x80: false, 0xc0: true} {
		want[1] = count | bits
		job.Isolated, job.Strict = true, isStrict
		b, _ := job.Append(nil)
		if got, err := ParseOutboxJob(b); err != nil || string(b) != string(want) || !reflect.DeepEqual(got, job) {
			t.Errorf("%x decodes to %+v, %v; want %x and %+v", b, got, err, want, job)
		}
	}
}

func TestOutboxItemWithJobNumberBytes(t *testing.T) {
	item := OutboxItem{Put: time.UnixMilli(4), Topic: "t", Attempt: 2}
	item.Number = 7
	want := "04" + "00000002" + "00000000" + "05" + "0000000000000007" + "01" + "00000000" + "0000000000000004" + "01000000000074"
	if b := item.append(nil); hex.EncodeToString(b) != want || len(b) != item.Size() {
		t.Errorf("got %x with Size %d, want %s", b, item.Size(), want)
	}
	batch := OutboxBatch{Stream: OutboxStream{1}, First: 1, Items: []OutboxItem{item}}
	b, _ := batch.Append(nil)
	if got, err := ParseOutboxBatch(b); err != nil || !reflect.DeepEqual(got, batch) {
		t.Errorf("%x decodes to %+v, %v; want %+v", b, got, err, batch)
	}
}

func FuzzParseOutboxJob(f *testing.F) {
	job := sampleOutboxJob()
	job.Item.Number = 7
	b, _ := job.Append(nil)
	for n := range len(b) + 1 {
		fuzzing.Add(f, b[:n])
	}
	f.Fuzz(func(t *testing.T, b []byte) {
		if j, err := ParseOutboxJob(b); err != nil {
			wantTyped(t, err)
		} else if again, err := j.Append(nil); err != nil || !bytes.Equal(again, b) {
			t.Errorf("round trip: error %v\n got %x\nwant %x", err, again, b)
		}
	})
}

func FuzzParseOutboxResult(f *testing.F) {
	for _, seed := range []string{"", "\x01", "\x01\x02\x00\x00\x01\x00text", "\x01\x05\x00\x00\x00\x00", "\x01\x02\x00\x00\x00\x00[never] x", "\x01\x04\x00\x00\x00\x00[stopped] [never] ", "\x01\x02\x00\x00\x00\x00\x1b"} {
		fuzzing.Add(f, []byte(seed))
	}
	fuzzing.Add(f, OutboxResult{Pause: time.Minute, Output: &OutboxOutput{Body: []byte("9")}}.Append(nil))
	f.Fuzz(func(t *testing.T, b []byte) {
		if r, err := ParseOutboxResult(b); err != nil {
			wantTyped(t, err)
		} else if again := r.Append(nil); !bytes.Equal(again, b) {
			t.Errorf("round trip:\n got %x\nwant %x", again, b)
		}
	})
}

func TestOutboxRunBytes(t *testing.T) {
	run := OutboxRun{ID: [16]byte{1}, Seq: 2, Cancel: true, Queued: true, Elapsed: time.Second}
	b := run.Append(nil)
	if hex.EncodeToString(b) != "0103"+"01000000000000000000000000000000"+"0000000000000002"+"000003e8" {
		t.Errorf("got unexpected encoding %x", b)
	}
	if got, err := ParseOutboxRun(b); err != nil || got != run {
		t.Errorf("got %+v, %v; want %+v", got, err, run)
	}
}

func FuzzParseOutboxRun(f *testing.F) {
	b := OutboxRun{ID: [16]byte{1}, Seq: 2, Cancel: true, Elapsed: time.Second}.Append(nil)
	fuzzing.Add(f, b)
	fuzzing.Add(f, b[:9])
	f.Fuzz(func(t *testing.T, b []byte) {
		if run, err := ParseOutboxRun(b); err != nil {
			wantTyped(t, err)
		} else if again := run.Append(nil); !bytes.Equal(again, b) {
			t.Errorf("round trip:\n got %x\nwant %x", again, b)
		}
	})
}
