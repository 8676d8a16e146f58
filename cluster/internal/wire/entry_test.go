package wire

import (
	"io"
	"testing"

	"github.com/parley-mesh/parley/internal/testutil/fuzzing"
)

// FuzzCheckEntry checks that an accepted entry has its versions, and that each prefix of it fails with
// io.ErrUnexpectedEOF.
func FuzzCheckEntry(f *testing.F) {
	fuzzing.Add(f, Message(0, "Name", "a", "Port", uint32(1), "Vsn", "\x01\x05\x02\x00\x00\x00")[1:])
	fuzzing.Add(f, Message(0, "Vsn", "\x01\x05\x02\x00\x00\x00", "Vsn", "\x01")[1:])
	fuzzing.Add(f, []byte{0x97, 0xc0})
	f.Fuzz(func(t *testing.T, b []byte) {
		fuzzing.AllocsWithin(t, 64<<10, func() { _, _, _ = CheckEntry(b) })
		length, _, err := CheckEntry(b)
		if err != nil {
			return
		}
		if e := (&reader{b: b}).entry(); len(e.versions) < versionBytes || length != len(e.raw) {
			t.Errorf("%x was accepted with length %d, but lacks versions or has another length", b, length)
		}
		for n := range min(length, 1024) {
			if _, _, err := CheckEntry(b[:n]); err != io.ErrUnexpectedEOF {
				t.Fatalf("first %d bytes of %x: got %v, want io.ErrUnexpectedEOF", n, b, err)
			}
		}
	})
}
