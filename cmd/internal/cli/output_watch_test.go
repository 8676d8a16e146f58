package cli

import (
	"strings"
	"testing"
)

// If a frame scrolled, its first lines, which hold the findings, would be off screen.
func TestScreenFrameFits(t *testing.T) {
	for rows, foot := range map[int]string{3: "\nPress Ctrl-C", 22: "\nPress Ctrl-C", 23: "\n1 more line.", 1000: "\n978 more lines."} {
		if frame := screenFrame(strings.Repeat("row\n", rows), 24); strings.Count(frame, "\n") > 22 || !strings.Contains(frame, foot) {
			t.Errorf("%d rows: got frame %q, want at most 22 lines and the footer", rows, frame)
		}
	}
}
