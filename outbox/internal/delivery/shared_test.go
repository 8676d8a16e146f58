package delivery

import (
	"bytes"
	"testing"

	"github.com/parley-mesh/parley/internal/protocol"
	"github.com/parley-mesh/parley/internal/testutil/fuzzing"
)

const goldenHeader = "\xd1\x00\x07$shared\x00\x0bweb1 1f a=b"

func TestSharedHeaderFormat(t *testing.T) {
	if got := (SharedHeader{protocol.SharedSender, "web1 1f a=b"}).Append(nil); string(got) != goldenHeader {
		t.Errorf("got %q, want %q", got, goldenHeader)
	}
	if _, _, err := CutSharedHeader(SharedHeader{Sender: "node2"}.Append(nil)); err == nil {
		t.Error("a host can use the receipts of another node")
	}
}

func FuzzCutSharedHeader(f *testing.F) {
	fuzzing.Add(f, []byte(goldenHeader+"job"))
	f.Fuzz(func(t *testing.T, request []byte) {
		h, again, err := CutSharedHeader(request)
		if h != (SharedHeader{}) {
			again = append(h.Append(nil), again...)
		}
		if err == nil && !bytes.Equal(again, request) {
			t.Errorf("%q was read as %q", request, again)
		}
	})
}
