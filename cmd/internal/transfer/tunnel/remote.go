package tunnel

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"time"

	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/netconn"
)

// remoteEnd is the connection to another node. It reports failures as *api.Fault values.
type remoteEnd struct{ conn *netconn.Conn }

func Remote(conn net.Conn) End { return remoteEnd{conn.(*netconn.Conn)} }

func (r remoteEnd) Read(b []byte) (int, error) {
	n, err := r.conn.Read(b)
	return n, r.explain(err)
}

func (r remoteEnd) poller() func([]byte) (int, error) {
	return friend.Of(r.conn).Socket().Poller(r)
}

func (r remoteEnd) Write(b []byte) (int, error) {
	n, err := r.conn.Write(b)
	return n, r.explain(err)
}

func (r remoteEnd) closeWrite() error { return r.explain(r.conn.CloseWrite()) }

func (r remoteEnd) wire() net.Conn {
	if socket := friend.Of(r.conn).Socket(); socket != nil {
		return socket.Conn
	}
	return nil
}

func (r remoteEnd) lost(error) error {
	return r.explain(errors.New("the peer disappeared after closing its side of the connection"))
}

func (r remoteEnd) interrupt() { _ = r.conn.SetDeadline(past) }

func (r remoteEnd) finish(ctx context.Context, failure error) {
	switch {
	case failure == nil:
		r.awaitReader(ctx)
		_ = r.conn.Close()
	case ctx.Err() != nil:
		friend.Of(r.conn).Reset()
	default:
		friend.Of(r.conn).Break()
	}
}

// awaitReader waits until the peer has received all pending bytes or is lost. Closing earlier would time out a reader
// that pauses, such as a pager.
func (r remoteEnd) awaitReader(ctx context.Context) {
	pause := await.Backoff{Min: time.Millisecond, Max: time.Second}
	for hasPending(r) && pause.Sleep(ctx) {
		if _, err := r.conn.Write(nil); errors.Is(err, netconn.ErrLost) {
			return
		}
	}
}

func (r remoteEnd) explain(err error) error {
	if err == nil || err == io.EOF || errors.Is(err, os.ErrDeadlineExceeded) {
		return err
	}
	if op, ok := errors.AsType[*net.OpError](err); ok {
		err = op.Err
	}
	peer := r.conn.RemoteAddr().(*netconn.Addr)
	return api.Explain(api.CodeNoReply, "", fmt.Sprintf("%s with %s was interrupted: %v", peer.Listener, peer.Node, err),
		api.Advise("see the logs of that node and of its program for details"), err)
}
