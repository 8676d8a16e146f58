package wire

import (
	"bytes"
	"errors"
	"strings"
	"testing"

	"github.com/parley-mesh/parley/internal/net/tcp"
	"github.com/parley-mesh/parley/internal/testutil/fuzzing"
)

func TestRefusalWireFormat(t *testing.T) {
	const golden = "\x00SP\x00\xff\xf1\x00\x00\x04full"
	if got := string(Refusal("full")); got != golden {
		t.Errorf("a refusal is %q, want %q", got, golden)
	}
	err := ReadHeader(strings.NewReader(golden), Req)
	if full, ok := errors.AsType[*tcp.FullError](err); !ok || full.Reason != "full" {
		t.Errorf("ReadHeader = %v, want a FullError with Reason \"full\"", err)
	}
}

func FuzzRefusal(f *testing.F) {
	fuzzing.Add(f, Refusal("full\x1b[2J\n"))
	f.Fuzz(func(t *testing.T, b []byte) {
		full, ok := errors.AsType[*tcp.FullError](ReadHeader(bytes.NewReader(b), Req))
		if ok && (len(full.Reason) > maxRefusalText || strings.ContainsAny(full.Reason, "\x1b\n")) {
			t.Errorf("Reason = %q, want bounded text without escapes or newlines", full.Reason)
		}
	})
}
