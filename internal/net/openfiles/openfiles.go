// Package openfiles detects that the process is about to run out of file descriptors. A server can then reject new
// connections with a reason, while it still has descriptors for dialing its peers and writing its files.
package openfiles

import (
	"fmt"
	"net"
	"syscall"
)

type LimitError struct{ Limit int }

func (e *LimitError) Error() string {
	return fmt.Sprintf("the process is close to its limit of %d open files; raise it with ulimit -n or LimitNOFILE", e.Limit)
}

// Check reserves the last 1/reservedFraction of the process's descriptors.
const reservedFraction = 16

// Check returns a *LimitError if conn, which was just accepted, has one of the last descriptors of the process. The
// kernel assigns the lowest free number, so all lower ones were in use. Connections without a descriptor always pass.
func Check(conn net.Conn) error {
	limit, isLimited := Limit()
	if descriptor, ok := Descriptor(conn); ok && isLimited && descriptor >= limit-limit/reservedFraction {
		return &LimitError{limit}
	}
	return nil
}

// Descriptor reports false if conn has no file descriptor, or is closed.
func Descriptor(conn net.Conn) (descriptor int, ok bool) {
	socket, ok := conn.(syscall.Conn)
	if !ok {
		return 0, false
	}
	raw, err := socket.SyscallConn()
	if err == nil {
		err = raw.Control(func(fd uintptr) { descriptor = int(fd) })
	}
	return descriptor, err == nil
}
