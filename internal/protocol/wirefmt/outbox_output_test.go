package wirefmt

import (
	"encoding/hex"
	"reflect"
	"testing"
	"time"
)

// The golden files also seed the fuzz targets.
func TestGoldenAttemptsAndOutputs(t *testing.T) {
	item := *sampleOutboxJob().Item
	item.Attempt, item.MaxOutput = 2, 1<<20
	batch := OutboxBatch{Stream: OutboxStream{1}, First: 1, ReplyKiB: 1026, Items: []OutboxItem{item}}
	b, err := batch.Append(nil)
	if err != nil || len(b) != OutboxBatchSize+item.Size() {
		t.Fatalf("got %x, %v; want %d bytes", b, err, OutboxBatchSize+item.Size())
	}
	if got, err := ParseOutboxBatch(golden(t, "outbox-batch-attempt", b)); err != nil || !reflect.DeepEqual(got, batch) {
		t.Errorf("got %+v, %v; want %+v", got, err, batch)
	}

	reply := OutboxReply{Verdict: OutboxNotNow, Last: 3, Pause: 90 * time.Second, Text: "later", Outputs: []OutboxOutput{
		{Seq: 1, Body: []byte{0, 0xff}}, {Seq: 2}, {Seq: 3, Missing: true, Body: []byte("why")},
	}}
	b, err = reply.Append(nil)
	if err != nil {
		t.Fatal(err)
	}
	if got, err := ParseOutboxReply(golden(t, "outbox-reply-outputs", b)); err != nil || !reflect.DeepEqual(got, reply) {
		t.Errorf("got %+v, %v; want %+v", got, err, reply)
	}

	b = OutboxResult{State: AttemptHandled, Output: &OutboxOutput{Body: []byte("9")}}.Append(nil)
	if hex.EncodeToString(b) != "0201"+"00000000"+"0000000000000000"+"00"+"00000001"+"39" {
		t.Errorf("got unexpected result encoding %x", b)
	}
}

func TestResultTextIsNotParsedAsPause(t *testing.T) {
	got, err := ParseOutboxResult(OutboxResult{State: AttemptNotBegun, Text: "[for 1h0m0s] x"}.Append(nil))
	if err != nil || got.Pause != 0 {
		t.Errorf("got %+v, %v; want Pause 0", got, err)
	}
}
