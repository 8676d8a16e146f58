package tunnel

import (
	"context"
	"io"
	"net"
	"time"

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
	tcp.ResetOnClose(conn, true)
	return s
}

func (s *socketEnd) poller() func([]byte) (int, error) {
	quick, _ := s.ReadWriter.(*nonblock.Conn)
	return quick.Poller(quick)
}

func (s *socketEnd) wire() net.Conn { return s.conn }

func (s *socketEnd) lost(err error) error { return err }

func (s *socketEnd) closeWrite() error {
	tcp.ResetOnClose(s.conn, false)
	_ = underlay.CloseWrite(s.conn) // fails if the program has already closed
	return nil
}

func (s *socketEnd) interrupt() { _ = s.conn.SetDeadline(past) }

func (s *socketEnd) finish(ctx context.Context, failure error) {
	if failure == nil {
		tcp.ResetOnClose(s.conn, false)
	} else {
		tcp.AwaitDelivery(ctx, s.conn, stallTime)
	}
	_ = s.conn.Close()
}
