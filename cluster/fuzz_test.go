package cluster

import (
	"slices"
	"strings"
	"testing"

	"github.com/parley-mesh/parley/internal/testutil/fuzzing"
)

func TestKeyringErrorReportsLineNumber(t *testing.T) {
	if _, err := parseKeyring("\ufeff# keys\n\nMDEyMzQ1Njc4OWFiY2RlZg==\nnonsense!\n"); err == nil || !strings.Contains(err.Error(), "line 4") {
		t.Error(err)
	}
}

// FuzzKeyring checks that any key file that parses also survives a round trip.
func FuzzKeyring(f *testing.F) {
	fuzzing.Add(f, "MDEyMzQ1Njc4OWFiY2RlZg==\n# the old one\n\nMDEyMzQ1Njc4OWFiY2RlZjAxMjM0NTY3ODlhYmNkZWY=")
	fuzzing.Add(f, "MDEyMzQ1Njc4OWFiY2RlZg\r\n")
	fuzzing.Add(f, "AAAA\nAAAA")
	fuzzing.Add(f, "# in use since 2026-12-19T19:05:14.123Z\nMDEyMzQ1Njc4OWFiY2RlZg==")
	f.Fuzz(func(t *testing.T, text string) {
		k, err := parseKeyring(text)
		if err != nil {
			return
		}
		if n := len(k.Secrets()); n == 0 || n > maxKeys {
			t.Errorf("%q has %d keys, want 1 to %d", text, n, maxKeys)
		}
		again, err := parseKeyring(string(encodeKeyring(k.all(), k.Since())))
		if err != nil || !slices.Equal(again.IDs(), k.IDs()) || !again.Since().Equal(k.Since()) {
			t.Errorf("%q: parsed keys %v since %v, but the round trip gave %v, %v", text, k.IDs(), k.Since(), again, err)
		}
	})
}
