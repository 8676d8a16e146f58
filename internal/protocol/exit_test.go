package protocol

import (
	"bytes"
	"testing"

	"github.com/parley-mesh/parley/internal/testutil/fuzzing"
)

func TestExitFormatIsStable(t *testing.T) {
	for _, c := range []struct {
		limit int
		want  string
	}{
		{11, "\x01\x00\x00\x01\x02output"},
		{10, "\x01\x00\x00\x01\x02…ut"},
		{7, ""},
	} {
		if got := EncodeExit(258, []byte("output"), c.limit); string(got) != c.want {
			t.Errorf("within %d bytes: got %q, want %q", c.limit, got, c.want)
		}
	}
}

func FuzzParseExit(f *testing.F) {
	fuzzing.Add(f, EncodeExit(3, []byte("output"), 100))
	fuzzing.Add(f, []byte("\x02\x00\x00\x00\x03a later version"))
	f.Fuzz(func(t *testing.T, body []byte) {
		code, output := ParseExit(body)
		if code == 0 && output != nil || code != 0 && !bytes.Equal(EncodeExit(code, output, len(body)), body) {
			t.Errorf("%q was read as %d and %q", body, code, output)
		}
	})
}
