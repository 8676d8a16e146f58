//go:build !unix

package session

import "net"

// socket leaves all writing to the goroutine of the output.
type socket struct{ conn net.Conn }

func newSocket(conn net.Conn) *socket { return &socket{conn} }

func (s *socket) read(b []byte) (int, error) { return s.conn.Read(b) }

func (s *socket) tryWrite([]byte) int { return 0 }
