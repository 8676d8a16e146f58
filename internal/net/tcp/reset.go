package tcp

import (
	"context"
	"net"
	"time"

	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/net/underlay"
)

// A Lingerer is a connection with the SO_LINGER option.
type Lingerer interface{ SetLinger(seconds int) error }

var _ Lingerer = (*net.TCPConn)(nil)

// ResetOnClose sets whether closing conn resets it, which also applies if this process is killed. The peer then reads
// an error instead of EOF, and unsent data is discarded.
func ResetOnClose(conn net.Conn, reset bool) {
	if s, ok := conn.(*underlay.Spliced); ok {
		conn = s.Conn
	}
	seconds := -1
	if reset {
		seconds = 0
	}
	if socket, ok := conn.(Lingerer); ok {
		_ = socket.SetLinger(seconds) // the next read or write detects a broken socket
	}
}

// AwaitDelivery waits until the written bytes are acknowledged, because a reset would discard them. It gives up when
// ctx is done or the peer has made no progress for the given time.
func AwaitDelivery(ctx context.Context, conn net.Conn, stallTime time.Duration) {
	pause := await.Backoff{Min: time.Millisecond, Max: 250 * time.Millisecond}
	pending, moved := 0, time.Now()
	for time.Since(moved) < stallTime {
		if now := Undelivered(conn); now != pending {
			pending, moved = now, time.Now()
		}
		if pending == 0 || !pause.Sleep(ctx) {
			return
		}
	}
}
