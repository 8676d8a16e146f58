//go:build !windows

package display

// enableEscapes has nothing to do: terminals interpret escape codes.
func enableEscapes(int) bool { return true }
