package series

import (
	"bytes"
	"encoding/hex"
	"testing"

	"github.com/parley-mesh/parley/internal/testutil/fuzzing"
)

func TestStartKeepsItsBytes(t *testing.T) {
	const want = "4e01" + "8102030405060708" + "0000000000000109" + "000000000000000a"
	start := Start{ID: 0x8102030405060708, First: 0x109, Repeats: 10}
	b := start.Append(nil)
	if got, ok := ParseStart(b); hex.EncodeToString(b) != want || !ok || got != start {
		t.Errorf("encoded as %x and parsed as %+v, %v; want %s and the original", b, got, ok, want)
	}
}

func FuzzFormats(f *testing.F) {
	fuzzing.Add(f, Start{1, 2, 3}.Append(nil))
	fuzzing.Add(f, AppendNumber(nil, 7))
	f.Fuzz(func(t *testing.T, b []byte) {
		if s, ok := ParseStart(b); ok && (!bytes.Equal(s.Append(nil), b) || s.First+s.Repeats < s.First) {
			t.Errorf("%x parsed to %+v, which overflows or encodes differently", b, s)
		}
		if n, ok := ParseNumber(b); ok && !bytes.Equal(AppendNumber(nil, n), b) {
			t.Errorf("%x parsed to %d, which encodes differently", b, n)
		}
	})
}
