package unicode15

import (
	"hash/crc32"
	"testing"
	"unicode"
)

// The expected values describe unicode.IsPrint of Go 1.26, which has Unicode 15.0.
func TestPrintableCharactersAreFixed(t *testing.T) {
	var printable []rune
	for c := range rune(unicode.MaxRune + 1) {
		if IsPrint(c) {
			printable = append(printable, c)
		}
	}
	const wantCount, wantSum = 148998, 0x49de62f9
	if sum := crc32.ChecksumIEEE([]byte(string(printable))); len(printable) != wantCount || sum != wantSum {
		t.Errorf("got %d characters with checksum %#x, want %d with %#x", len(printable), sum, wantCount, wantSum)
	}
}
