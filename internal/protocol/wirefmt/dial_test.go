package wirefmt

import (
	"bytes"
	"strings"
	"testing"

	"github.com/parley-mesh/parley/internal/protocol/valid"
	"github.com/parley-mesh/parley/internal/testutil/fuzzing"
)

var (
	goldenDialRequest = DialRequest{true, 0x0102030405060708, DialToken{1, 2, 3}, "node1", "http", "@api"}
	goldenDialAnswer  = DialAnswer{DialNoListener, DialToken{4, 5, 6}, "grpc, raft"}
)

func TestGoldenDial(t *testing.T) {
	if got, err := ParseDialRequest(golden(t, "dial-request", goldenDialRequest.Append(nil))); got != goldenDialRequest {
		t.Errorf("got %+v, %v; want %+v", got, err, goldenDialRequest)
	}
	if got, err := ParseDialAnswer(golden(t, "dial-answer", goldenDialAnswer.Append(nil))); got != goldenDialAnswer {
		t.Errorf("got %+v, %v; want %+v", got, err, goldenDialAnswer)
	}
}

func TestLargestDialFramesFit(t *testing.T) {
	name := strings.Repeat("n", valid.MaxName)
	request := DialRequest{From: name, Listener: name, Group: "@" + name + "=" + strings.Repeat("v", valid.MaxTagValue)}.Append(nil)
	if _, err := ParseDialRequest(request); err != nil || len(request) > MaxDialFrame {
		t.Errorf("got a request of %d bytes and error %v, want at most MaxDialFrame bytes and no error", len(request), err)
	}
	answer := DialAnswer{Text: strings.Repeat("t", 2*MaxText)}.Append(nil)
	if _, err := ParseDialAnswer(answer); err != nil || len(answer) > MaxDialFrame {
		t.Errorf("got an answer of %d bytes and error %v, want at most MaxDialFrame bytes and no error", len(answer), err)
	}
}

func FuzzDial(f *testing.F) {
	fuzzing.Add(f, goldenDialRequest.Append(nil))
	fuzzing.Add(f, goldenDialAnswer.Append(nil))
	f.Fuzz(func(t *testing.T, b []byte) {
		fuzzing.Allocs(t, len(b), func() {
			if request, err := ParseDialRequest(b); err == nil && !bytes.Equal(request.Append(nil), b) {
				t.Errorf("%+v is not encoded as %x", request, b)
			}
			if answer, err := ParseDialAnswer(b); err == nil && !bytes.Equal(answer.Append(nil), b) {
				t.Errorf("%+v is not encoded as %x", answer, b)
			}
		})
	})
}
