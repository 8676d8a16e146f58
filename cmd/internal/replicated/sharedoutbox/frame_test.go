package sharedoutbox

import (
	"strings"
	"testing"
	"time"

	"github.com/parley-mesh/parley/internal/protocol"
	"github.com/parley-mesh/parley/internal/testutil/fuzzing"
	"github.com/parley-mesh/parley/internal/wiring"
)

const goldenPut = "\x01\x00\x00\x00\x66" +
	`{"op":"put","message":{"to":"@g","topic":"t","ttl_ns":1000},"put":{"session":7,"number":2,"floor":1}}` + "\n\x00\x00body"

// The message counters recognize a put without decoding it.
func TestOnlyAPutCountsAsAMessage(t *testing.T) {
	for _, op := range []string{opPing, opPut, opJob, opShow, opRemove, opRetry, opCounts, opList} {
		frame, err := encodeFrame(&request{Op: op, ID: "put", PlainKey: "put"}, payload{})
		if got := protocol.IsSharedPut(frame); err != nil || got != (op == opPut) {
			t.Errorf("IsSharedPut(%q) = %v; error %v", frame, got, err)
		}
	}
}

func TestFrameFormat(t *testing.T) {
	req := &request{Op: opPut, Message: Message{To: "@g", Topic: "t", TTL: time.Microsecond}, Put: wiring.PutRequest{Session: 7, Number: 2, Floor: 1}}
	if got, err := encodeFrame(req, payload{body: []byte("body")}); string(got) != goldenPut {
		t.Errorf("got %q, %v; want %q", got, err, goldenPut)
	}
	if _, err := parseRequest([]byte(strings.Replace(goldenPut, "ttl_ns", "future", 1))); err == nil {
		t.Error("an unknown option was ignored")
	}
}

func FuzzParseFrame(f *testing.F) {
	fuzzing.Add(f, []byte(goldenPut))
	f.Fuzz(func(t *testing.T, frame []byte) {
		fuzzing.LibraryAllocs(t, len(frame), func() {
			if r, err := parseRequest(frame); err == nil && !strings.HasSuffix(string(frame), string(r.body)) {
				t.Errorf("frame %q: got body %q, want a suffix of the frame", frame, r.body)
			}
			_, _ = parseReply(frame)
		})
	})
}

func TestTruncatedOrOversizedRequestIsRejected(t *testing.T) {
	for size := range len(goldenPut) - len("body") {
		if _, err := parseRequest([]byte(goldenPut[:size])); err == nil {
			t.Errorf("got no error for the first %d bytes, want one", size)
		}
	}
	const emptyHead = len(`{"op":""}` + "\n")
	for size, wantError := range map[int]bool{8 << 10: false, 8<<10 + 1: true} {
		frame, _ := encodeFrame(&request{Op: strings.Repeat("x", size-emptyHead)}, payload{})
		if _, err := parseRequest(frame); (err != nil) != wantError {
			t.Errorf("a head of %d bytes: got %v, want an error: %v", size, err, wantError)
		}
	}
}
