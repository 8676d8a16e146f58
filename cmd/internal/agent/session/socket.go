package session

import (
	"io"
	"net"

	"github.com/parley-mesh/parley/internal/control/frame"
	"github.com/parley-mesh/parley/internal/net/nonblock"
)

type socketConn struct {
	net.Conn
	in    io.Reader
	quick *nonblock.Conn // may be nil
	early []byte
	idle  func()
}

// NewSocketConn returns a Conn for a stream socket. early holds bytes that were already read from conn.
func NewSocketConn(conn net.Conn, early []byte) Conn {
	in, quick := nonblock.Local(conn)
	return &socketConn{Conn: conn, in: in, quick: quick, early: early}
}

func (c *socketConn) Frames(idle func(), gate frame.Gate) Source {
	c.idle = idle
	return frame.NewGatedReader(c, gate)
}

func (c *socketConn) Read(b []byte) (int, error) {
	if len(c.early) > 0 {
		n := copy(b, c.early)
		c.early = c.early[n:]
		return n, nil
	}
	c.idle()
	return c.in.Read(b)
}

func (c *socketConn) TryWrite(b []byte) int { return c.quick.TryWrite(b) }

func (c *socketConn) Write(b []byte) (int, error) {
	if n := c.TryWrite(b); n > 0 {
		return n, nil
	}
	return c.Conn.Write(b)
}

func (c *socketConn) CarriesRaw() bool { return true }

func (c *socketConn) AllowSilence() {}

func (c *socketConn) End(bool) {}
