package netconn

import (
	"bytes"
	"testing"

	"github.com/parley-mesh/parley/internal/testutil/fuzzing"
)

func FuzzFrame(f *testing.F) {
	fuzzing.Add(f, []byte("\x00\x05hello, and the program's bytes"))
	fuzzing.Add(f, []byte("\xff\xff"))
	f.Fuzz(func(t *testing.T, b []byte) {
		fuzzing.Allocs(t, len(b), func() {
			r := bytes.NewReader(b)
			frame, err := readFrame(r)
			if err != nil {
				return
			}
			var again bytes.Buffer
			_ = writeFrame(&again, frame)
			if read := b[:len(b)-r.Len()]; !bytes.Equal(again.Bytes(), read) {
				t.Errorf("%x was read as the frame %x, which encodes differently", read, frame)
			}
		})
	})
}
