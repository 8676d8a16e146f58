package session

import (
	"io"
	"net"
	"syscall"

	"github.com/parley-mesh/parley/internal/control/frame"
	"github.com/parley-mesh/parley/internal/net/nonblock"
)

const socketBuffer = 1 << 20

type socketConn struct {
	net.Conn
	raw   syscall.RawConn // nil where package nonblock cannot be used
	early []byte
	idle  func()

	reading, writing transfer
}

// A transfer is one direction's callback for syscall.RawConn, with its arguments and results. It is created once, so
// that no call allocates.
type transfer struct {
	run func(fd uintptr) (done bool)
	b   []byte
	n   int
	err error
}

// NewSocketConn returns a Conn for a stream socket. early holds bytes that were already read from conn.
func NewSocketConn(conn net.Conn, early []byte) Conn {
	c := &socketConn{Conn: conn, early: early}
	if unix, ok := conn.(*net.UnixConn); ok && nonblock.Supported {
		c.raw, _ = unix.SyscallConn()         // fails only for a closed connection
		_ = unix.SetWriteBuffer(socketBuffer) // only an optimization
	}
	c.reading.run = func(fd uintptr) bool {
		t := &c.reading
		t.n, t.err = nonblock.Read(int(fd), t.b)
		return t.err == nil || !nonblock.WouldBlock(t.err)
	}
	c.writing.run = func(fd uintptr) bool {
		t := &c.writing
		t.n, _ = nonblock.Write(int(fd), t.b) // a blocking Write will report the error
		return true
	}
	return c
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
	if c.raw == nil {
		return c.Conn.Read(b)
	}
	t := &c.reading
	t.b = b
	if err := c.raw.Read(t.run); err != nil {
		return 0, err
	}
	if t.n == 0 && t.err == nil {
		return 0, io.EOF
	}
	return t.n, t.err
}

func (c *socketConn) TryWrite(b []byte) int {
	if c.raw == nil {
		return 0
	}
	t := &c.writing
	t.b, t.n = b, 0
	_ = c.raw.Write(t.run) // a blocking Write will report the error
	t.b = nil
	return t.n
}

func (c *socketConn) Write(b []byte) (int, error) {
	if n := c.TryWrite(b); n > 0 {
		return n, nil
	}
	return c.Conn.Write(b)
}

func (c *socketConn) CarriesRaw() bool { return true }

func (c *socketConn) AllowSilence() {}

func (c *socketConn) End(bool) {}
