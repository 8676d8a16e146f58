package server

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"strconv"
	"sync"
	"time"

	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/control/socket"
	"github.com/parley-mesh/parley/internal/net/underlay"
)

// These calls let the SP sockets of other processes use the node's underlay.Router. The agent neither sees their keys
// nor reads their messages. api.PathDial documents the protocol.

// passTimeout is how long passing a connection may block on a process that does not read. After that, the connection is
// dropped.
const passTimeout = 10 * time.Second

// maxInTransit limits the connections passed to one process that it has not acknowledged yet. Further connections are
// dropped.
const maxInTransit = 1024

func (c *apiCall) dial(ctx context.Context) (any, error) {
	router := c.agent.Router()
	if router == nil {
		return struct{}{}, nil
	}
	dialing, cancel := context.WithTimeout(ctx, c.timeout)
	defer cancel()
	conn, err := router.Dial(dialing, c.to.Node, c.params.Get(api.ParamService), c.params.Get(api.ParamEndpoint))
	if errors.Is(err, underlay.ErrDirect) {
		return struct{}{}, nil
	}
	if err != nil {
		return nil, api.NewFault(api.CodeNoReply, "", err.Error(), err)
	}
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { _ = conn.Close() })()

	header := http.Header{"Upgrade": {api.UpgradeBytes}, api.HeaderRemote: {conn.RemoteAddr().String()}}
	if c.r.Header.Get("Upgrade") == api.UpgradeDescriptors && socket.CanPass(conn) {
		header.Set("Upgrade", api.UpgradeDescriptors)
		return nil, c.upgrade(ctx, header, func(control net.Conn) { c.passDialed(control, conn) })
	}
	return nil, c.upgrade(ctx, header, func(control net.Conn) { underlay.Splice(control, conn, io.Copy) })
}

// passDialed passes conn to the caller, and returns when the caller disconnects or the node loses the route of conn.
func (c *apiCall) passDialed(control, conn net.Conn) {
	if socket.Pass(control, conn) != nil {
		return
	}
	c.agent.Substitute(conn, &passedConn{control.(*net.UnixConn)})
	_ = socket.AwaitReceipt(control) // fails if the caller has disconnected
	_ = conn.Close()
	_, _ = io.Copy(io.Discard, control)
}

// passedConn stands in for a connection that was passed to another process, so that the router can still close it. It
// embeds the control connection to that process.
type passedConn struct{ *net.UnixConn }

// Close tells the process to close the passed connection. It writes a byte first, because a bare EOF would mean that
// the agent has exited.
func (p *passedConn) Close() error {
	_, _ = p.Write([]byte{0}) // fails if the process has exited
	return p.UnixConn.Close()
}

// acceptFor passes the caller the connections that arrive at the gossip port and ask for the caller's port. It returns
// when the caller disconnects.
func (c *apiCall) acceptFor(ctx context.Context) (any, error) {
	router := c.agent.Router()
	if router == nil || !socket.PassesDescriptors {
		return struct{}{}, nil
	}
	port, err := strconv.ParseUint(c.params.Get(api.ParamPort), 10, 16)
	if err != nil || port == 0 {
		return nil, usage("%.40q is not a port from 1 to 65535", c.params.Get(api.ParamPort))
	}
	shared := router.Share(&foreignPort{port: int(port), closed: make(chan struct{})})
	defer shared.Close()
	return nil, c.upgrade(ctx, http.Header{"Upgrade": {api.UpgradeDescriptors}}, func(control net.Conn) {
		inTransit := make(chan net.Conn, maxInTransit)
		defer close(inTransit)
		defer context.AfterFunc(ctx, func() { _ = shared.Close() })()
		c.serving.Go(func() { // exits when upgrade closes control
			closeReceived(control, inTransit)
			_ = shared.Close()
			for conn := range inTransit {
				_ = conn.Close()
			}
		})
		c.passAll(control, shared, inTransit)
	})
}

// closeReceived closes the agent's copy of each passed connection once the process acknowledges it.
func closeReceived(control net.Conn, inTransit <-chan net.Conn) {
	for socket.AwaitReceipt(control) == nil {
		conn, ok := <-inTransit
		if !ok {
			return
		}
		_ = conn.Close()
	}
}

func (c *apiCall) passAll(control net.Conn, shared net.Listener, inTransit chan<- net.Conn) {
	for failing := false; ; {
		conn, err := shared.Accept()
		if err != nil {
			return
		}
		_ = control.SetWriteDeadline(time.Now().Add(passTimeout))
		if len(inTransit) < maxInTransit {
			err = socket.Pass(control, conn)
		} else {
			err = fmt.Errorf("it has not accepted the last %d connections", maxInTransit)
		}
		if err == nil {
			inTransit <- conn
		} else {
			_ = conn.Close()
		}
		if err != nil && !failing {
			c.log.Warn("dropped a connection for a process that offers a name; the process may be stopped or overloaded", "port", c.params.Get(api.ParamPort), "err", err)
		}
		failing = err != nil
	}
}

// upgrade switches protocols, and calls use once the caller has read the response. It closes the connection when use
// returns or ctx is done.
func (c *apiCall) upgrade(ctx context.Context, header http.Header, use func(control net.Conn)) error {
	c.serving.Add(1) // package http does not wait for a hijacked connection
	defer c.serving.Done()
	control, err := c.switchProtocols(ctx, header)
	if err == errCallerGone {
		return nil
	}
	if err != nil {
		return err
	}
	defer control.Close()
	defer context.AfterFunc(ctx, func() { _ = control.Close() })()
	use(control)
	return nil
}

var errCallerGone = errors.New("the caller disconnected")

// switchProtocols returns the hijacked connection once the caller has acknowledged the response.
func (c *apiCall) switchProtocols(ctx context.Context, header http.Header) (net.Conn, error) {
	control, buffered, err := http.NewResponseController(c.w).Hijack()
	if err != nil {
		return nil, fmt.Errorf("cannot upgrade the HTTP connection: %w", err)
	}
	defer context.AfterFunc(ctx, func() { _ = control.Close() })()
	header.Set("Connection", "Upgrade")
	response := http.Response{StatusCode: http.StatusSwitchingProtocols, ProtoMajor: 1, ProtoMinor: 1, Header: header}
	if response.Write(buffered) != nil || buffered.Flush() != nil || socket.AwaitReceipt(control) != nil {
		_ = control.Close()
		return nil, errCallerGone
	}
	return control, nil
}

// foreignPort is a placeholder for the listener of another process.
type foreignPort struct {
	port   int
	once   sync.Once
	closed chan struct{}
}

func (p *foreignPort) Addr() net.Addr { return &net.TCPAddr{Port: p.port} }

func (p *foreignPort) Accept() (net.Conn, error) {
	<-p.closed
	return nil, net.ErrClosed
}

func (p *foreignPort) Close() error {
	p.once.Do(func() { close(p.closed) })
	return nil
}
