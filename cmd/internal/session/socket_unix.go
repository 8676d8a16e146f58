//go:build unix

package session

import (
	"net"
	"syscall"
)

// socket reads a connection, and writes to it without waiting. One goroutine at a time may do each.
type socket struct {
	conn net.Conn
	raw  syscall.RawConn // nil if conn has no descriptor

	// The state of write, which is made once so that no call allocates.
	write   func(fd uintptr) bool
	out     []byte
	written int
}

func newSocket(conn net.Conn) *socket {
	s := &socket{conn: conn}
	if c, ok := conn.(syscall.Conn); ok {
		s.raw, _ = c.SyscallConn() // fails only for a closed connection
	}
	s.write = func(fd uintptr) bool {
		s.written, _ = syscall.Write(int(fd), s.out) // the blocking write meets the error again
		return true
	}
	return s
}

func (s *socket) read(b []byte) (int, error) { return s.conn.Read(b) }

func (s *socket) tryWrite(b []byte) int {
	if s.raw == nil {
		return 0
	}
	s.out, s.written = b, 0
	_ = s.raw.Write(s.write)
	s.out = nil
	return max(s.written, 0)
}
