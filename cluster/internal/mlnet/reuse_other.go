//go:build !unix && !windows

package mlnet

// shareLocalPort has no means here, so leaves reach each other through their homes.
func shareLocalPort(uintptr) {}
