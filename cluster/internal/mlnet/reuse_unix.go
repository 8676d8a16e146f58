//go:build unix

package mlnet

import (
	"runtime"
	"syscall"
)

// soReusePort is SO_REUSEPORT of macOS and the BSDs.
const soReusePort = 0x200

// shareLocalPort lets sockets that do not listen have one port. A failure shows when the second one is bound.
func shareLocalPort(socket uintptr) {
	_ = syscall.SetsockoptInt(int(socket), syscall.SOL_SOCKET, syscall.SO_REUSEADDR, 1)
	switch runtime.GOOS {
	case "darwin", "ios", "freebsd", "netbsd", "openbsd", "dragonfly":
		_ = syscall.SetsockoptInt(int(socket), syscall.SOL_SOCKET, soReusePort, 1)
	}
}
