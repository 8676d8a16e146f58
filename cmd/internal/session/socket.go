package session

import (
	"net"

	"github.com/parley-mesh/parley/cmd/internal/frame"
)

// NewSocketConn returns the Conn for a stream socket. early has the bytes that were read from it already.
func NewSocketConn(conn net.Conn, early []byte) Conn {
	return &socketConn{Conn: conn, early: early, socket: newSocket(conn)}
}

type socketConn struct {
	net.Conn
	socket *socket
	early  []byte
	idle   func()
}

func (c *socketConn) Frames(idle func()) Source {
	c.idle = idle
	return frame.NewReader(c)
}

func (c *socketConn) Read(b []byte) (int, error) {
	if len(c.early) > 0 {
		n := copy(b, c.early)
		c.early = c.early[n:]
		return n, nil
	}
	c.idle()
	return c.socket.read(b)
}

func (c *socketConn) TryWrite(b []byte) int { return c.socket.tryWrite(b) }

func (c *socketConn) CarriesRaw() bool { return true }

func (c *socketConn) End(bool) {}
