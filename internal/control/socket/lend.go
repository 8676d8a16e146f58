package socket

import (
	"cmp"
	"errors"
	"io"
	"net"
	"syscall"
)

// Lend sends one byte with a duplicate of conn's descriptor to the process that calls [Borrow]. The caller must keep
// conn open until that process has answered. After an error, nothing was sent.
func Lend(control *net.UnixConn, conn net.Conn) error {
	system, ok := conn.(syscall.Conn)
	if !ok {
		return errors.ErrUnsupported
	}
	return writeSocket(control, []byte{0}, system)
}

// Borrow reads one byte, and returns the TCP or unix connection that is attached to it, or [ErrNoDescriptor].
func Borrow(control *net.UnixConn) (net.Conn, error) {
	var message [1]byte
	if !PassesDescriptors {
		_, err := io.ReadFull(control, message[:])
		return nil, cmp.Or(err, ErrNoDescriptor)
	}
	return readSocket(control, message[:])
}
