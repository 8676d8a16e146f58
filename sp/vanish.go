package sp

import (
	"net"

	"github.com/parley-mesh/parley/internal/net/tcp"
)

// WatchHost detects, within about 30 seconds, that the remote host of a raw connection has become unreachable.
// If the connection is idle, TCP keep-alive makes it fail. If it has unacknowledged data, WatchHost calls
// vanished. Call stop to stop watching.
//
// Deprecated:
// Internal to Parley. Use parley.Node.Dial and parley.Node.Listen.
func WatchHost(conn net.Conn, vanished func()) (stop func()) {
	return tcp.WatchHost(conn, vanished)
}
