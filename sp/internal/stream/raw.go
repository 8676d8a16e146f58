package stream

import (
	"net"
	"syscall"

	"github.com/parley-mesh/parley/internal/net/nonblock"
)

// RawConn returns non-blocking access to a TCP connection, including one underneath TLS. It returns nil for other
// connections and on systems other than Linux, where all I/O goes through net.Conn.
func RawConn(conn net.Conn) syscall.RawConn {
	c, ok := Underlying(conn).(*net.TCPConn)
	if !ok || !nonblock.Supported {
		return nil
	}
	raw, err := c.SyscallConn()
	if err != nil {
		return nil
	}
	return raw
}
