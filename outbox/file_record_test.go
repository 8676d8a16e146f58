package outbox

import (
	"bytes"
	"cmp"
	"fmt"
	"testing"

	"github.com/parley-mesh/parley/internal/testutil/fuzzing"
	"github.com/parley-mesh/parley/outbox/internal/store"
)

var sampleRecords = []record{
	{topic: "t", key: "k", body: []byte("x")},
	{topic: "t", key: "k", body: []byte("x"), once: true},
	{topic: "t", key: "k", body: []byte("x"), once: true, result: true, jobID: 7, begin: 8, attempts: 9},
}

func TestRecordHasTheLowestFormat(t *testing.T) {
	id := ID{"node2", 1}
	for i, tail := range []string{"0101746b78", "0181746b01000078", "0181746b03" + "0000000000000007" + "0000000000000008" + "00000009" + "000078"} {
		value := sampleRecords[i].encode(id)
		if recordFormat(value) != i+1 || fmt.Sprintf("%x", value[recordHeader-2:]) != tail {
			t.Errorf("format %d encodes as %x, want the suffix %s", i+1, value, tail)
		}
	}
}

func TestRecordWithUnknownFlagsIsRejected(t *testing.T) {
	id := ID{"node2", 1}
	for _, r := range sampleRecords[1:] {
		for bit := range 8 {
			value := r.encode(id)
			value[recordHeader+2] |= 1 << bit
			_, err := decodeRecord(id, addRecordChecksum(id, value))
			if known := r.flags()&(1<<bit) != 0; known != (err == nil) {
				t.Errorf("format %d with bit %d: got %v, want an error only for an unknown flag", recordFormat(value), bit, err)
			}
		}
	}
}

func FuzzRecord(f *testing.F) {
	id := ID{"node2", 1}
	for _, r := range sampleRecords {
		fuzzing.Add(f, r.encode(id))
	}
	f.Fuzz(func(t *testing.T, value []byte) {
		handle := jobIDOf(id, value)
		if len(value) < store.HeaderSize {
			return
		}
		r, err := decodeRecord(id, addRecordChecksum(id, bytes.Clone(value)))
		if err != nil {
			return
		}
		again, err := decodeRecord(id, r.encode(id))
		if err != nil || again.fingerprint() != r.fingerprint() || again.begin != r.begin || handle.Seq != cmp.Or(r.jobID, id.Seq) {
			t.Errorf("%x has the handle %v, and is read as %+v and %+v: %v", value, handle, r, again, err)
		}
	})
}
