package tunnel

import (
	"context"
	"io"
	"net"
	"time"

	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/net/nonblock"
	"github.com/parley-mesh/parley/internal/net/tcp"
	"github.com/parley-mesh/parley/internal/net/underlay"
)

var past = time.Unix(1, 0)

// socketEnd is the connection to a local program.
type socketEnd struct {
	io.ReadWriter // conn, possibly wrapped in a *nonblock.Conn
	conn          net.Conn
}

// Socket returns the End for a TCP or Unix connection. Over TCP, anything other than a clean close appears as a
// reset, even if this process is killed, so the program cannot mistake truncated data for complete data.
func Socket(conn net.Conn) End { return newSocketEnd(conn) }

func newSocketEnd(conn net.Conn) *socketEnd {
	s := &socketEnd{conn, conn}
	if quick := nonblock.Wrap(conn); quick != nil {
		s.ReadWriter = quick
	}
	s.setLinger(0)
	return s
}

func (s *socketEnd) poller() func([]byte) (int, error) {
	quick, _ := s.ReadWriter.(*nonblock.Conn)
	return quick.Poller(quick)
}

func (s *socketEnd) wire() net.Conn { return s.conn }

func (s *socketEnd) lost(err error) error { return err }

func (s *socketEnd) setLinger(seconds int) {
	if conn, ok := s.conn.(*net.TCPConn); ok {
		_ = conn.SetLinger(seconds) // the next read or write detects a broken socket
	}
}

func (s *socketEnd) closeWrite() error {
	s.setLinger(-1)
	_ = underlay.CloseWrite(s.conn) // fails if the program has already closed
	return nil
}

func (s *socketEnd) interrupt() { _ = s.conn.SetDeadline(past) }

func (s *socketEnd) finish(ctx context.Context, failure error) {
	if failure == nil {
		s.setLinger(-1)
	} else {
		s.awaitDelivery(ctx)
	}
	_ = s.conn.Close()
}

// awaitDelivery waits until the written bytes are acknowledged, because a reset would discard them.
func (s *socketEnd) awaitDelivery(ctx context.Context) {
	pause := await.Backoff{Min: time.Millisecond, Max: 250 * time.Millisecond}
	pending, moved := 0, time.Now()
	for time.Since(moved) < stallTime {
		if now := tcp.Undelivered(s.conn); now != pending {
			pending, moved = now, time.Now()
		}
		if pending == 0 || !pause.Sleep(ctx) {
			return
		}
	}
}
