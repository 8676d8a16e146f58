package mlnet

import "syscall"

// shareLocalPort lets sockets have one port. A failure shows when the second one is bound.
func shareLocalPort(socket uintptr) {
	_ = syscall.SetsockoptInt(syscall.Handle(socket), syscall.SOL_SOCKET, syscall.SO_REUSEADDR, 1)
}
