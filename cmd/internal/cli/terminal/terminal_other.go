//go:build !windows

package terminal

// enableEscapes has nothing to do: terminals interpret escape codes.
func enableEscapes(int) bool { return true }
