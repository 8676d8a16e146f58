package stream

import (
	"net"
	"syscall"

	"github.com/parley-mesh/parley/internal/net/nonblock"
)

// RawConn returns non-blocking access to a TCP connection, also below TLS. It is nil for other
// connections and other systems than Linux, where all reads and writes go by way of net.Conn.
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
