//go:build !linux

package harness

import (
	"os"
	"testing"
)

// OpenTerminal skips the test, because the harness opens pseudo-terminals only on Linux.
func OpenTerminal(t testing.TB) (screen, tty *os.File) {
	t.Helper()
	t.Skip("needs a terminal")
	return nil, nil
}
