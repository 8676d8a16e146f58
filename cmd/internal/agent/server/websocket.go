package server

import (
	"bufio"
	"context"
	"net"
	"net/http"
	"sync"
	"time"

	"github.com/coder/websocket"
	"github.com/parley-mesh/parley/cmd/internal/agent/session"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/net/tcp"
)

func (c *apiCall) websocket(ctx context.Context) (any, error) {
	g := c.gateway
	leave, err := g.enterStream()
	if err != nil {
		return nil, err
	}
	defer leave()
	up := &upgrade{ResponseWriter: c.w}
	ws, err := websocket.Accept(up, c.r, &websocket.AcceptOptions{
		InsecureSkipVerify: true, // checkOrigin has checked the origin
	})
	if err != nil {
		if up.status == 0 {
			return nil, err
		}
		return nil, usage("this path is for WebSockets, but the request is not a WebSocket handshake; " +
			"a proxy must use HTTP/1.1, and forward the Upgrade and Connection headers").withStatus(up.status)
	}
	conn := newWebsocketConn(ws, g.limits, func() { g.stats.streamsCutOff.Add(1) })
	defer tcp.WatchHost(up.socket, conn.giveUp)()
	defer context.AfterFunc(c.validity, func() { _ = conn.Close() })()
	var pinging sync.WaitGroup
	defer pinging.Wait()
	pinging.Go(conn.keepAlive) // exits when Serve closes conn

	cfg := g.sessionConfig(c.rights)
	cfg.Bodies, cfg.Requests = bodyBudget{g}, g.queries
	cfg.Check = checkPublicMessage
	cfg.Fault = func(err error, isMessage bool, wording string) *api.Fault {
		return c.fault(err, isMessage, sessionWording(wording))
	}
	cfg.Lost = func(n int) { g.stats.streamsLost.Add(uint64(n)) }
	session.Serve(ctx, conn, cfg)
	return nil, nil
}

func checkPublicMessage(d *api.Delivery, timeout time.Duration) error {
	if err := checkTimeout(timeout); err != nil {
		return err
	}
	return checkMessage(d, timeout)
}

func checkTimeout(timeout time.Duration) error {
	if timeout == 0 || timeout > maxTimeout {
		return usage("timeout is %v; use a duration such as 500ms or 5s, up to %v", timeout, maxTimeout)
	}
	return nil
}

// upgrade suppresses the library's error response, so that a Fault can be written instead.
type upgrade struct {
	http.ResponseWriter
	status int      // status of a rejected handshake
	socket net.Conn // set after the upgrade
}

func (u *upgrade) Hijack() (net.Conn, *bufio.ReadWriter, error) {
	hijacked, buffers, err := http.NewResponseController(u.ResponseWriter).Hijack()
	u.socket = hijacked
	if limited, ok := hijacked.(*conn); ok {
		u.socket = limited.TCPConn
	}
	return hijacked, buffers, err
}

func (u *upgrade) WriteHeader(status int) {
	if status != http.StatusSwitchingProtocols {
		u.status = status
		return
	}
	u.ResponseWriter.WriteHeader(status)
}

func (u *upgrade) Write(b []byte) (int, error) {
	if u.status != 0 {
		return len(b), nil
	}
	return u.ResponseWriter.Write(b)
}

func (u *upgrade) Unwrap() http.ResponseWriter { return u.ResponseWriter }
