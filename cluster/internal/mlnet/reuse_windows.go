package mlnet

import "syscall"

// shareLocalPort lets several sockets bind the same port. A failure surfaces when the second one is bound.
func shareLocalPort(socket uintptr) {
	_ = syscall.SetsockoptInt(syscall.Handle(socket), syscall.SOL_SOCKET, syscall.SO_REUSEADDR, 1)
}
