package codec

import (
	"bytes"
	"reflect"
	"testing"

	"github.com/parley-mesh/parley/internal/testutil/fuzzing"
)

var goldenSplice = SpliceFrame{SplicePushes, 64 << 10, 0x0102030405060708, []byte("node2")}

func TestGoldenSplice(t *testing.T) {
	if got, err := ParseSpliceFrame(golden(t, "splice-open", goldenSplice.Append(nil))); !reflect.DeepEqual(got, goldenSplice) {
		t.Errorf("got %+v, %v; want %+v", got, err, goldenSplice)
	}
}

func FuzzSplice(f *testing.F) {
	fuzzing.Add(f, goldenSplice.Append(nil))
	f.Fuzz(func(t *testing.T, b []byte) {
		if frame, err := ParseSpliceFrame(b); err == nil && !bytes.Equal(frame.Append(nil), b) {
			t.Fatalf("%x parses to %+v, which encodes differently", b, frame)
		}
	})
}
