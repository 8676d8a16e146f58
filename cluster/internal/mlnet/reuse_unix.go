//go:build unix

package mlnet

import (
	"runtime"
	"syscall"
)

// soReusePort is SO_REUSEPORT on macOS and the BSDs.
const soReusePort = 0x200

// shareLocalPort lets several non-listening sockets bind the same port. A failure surfaces when the second one is
// bound.
func shareLocalPort(socket uintptr) {
	_ = syscall.SetsockoptInt(int(socket), syscall.SOL_SOCKET, syscall.SO_REUSEADDR, 1)
	switch runtime.GOOS {
	case "darwin", "ios", "freebsd", "netbsd", "openbsd", "dragonfly":
		_ = syscall.SetsockoptInt(int(socket), syscall.SOL_SOCKET, soReusePort, 1)
	}
}
