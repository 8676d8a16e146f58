//go:build !unix && !windows

package mlnet

// shareLocalPort is not supported on this platform, so leaves reach each other through their homes.
func shareLocalPort(uintptr) {}
