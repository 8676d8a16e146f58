package agentconn

import (
	"bufio"
	"context"
	"errors"
	"net"
	"net/http"
	"net/url"

	"github.com/parley-mesh/parley/internal/control/socket"
)

var errNoUpgrade = errors.New("the agent responded without a protocol upgrade")

// Upgrade makes a request that switches to another protocol; see api.PathDial. ctx applies only to the request.
//
// Any error is errNoUpgrade or an *api.Fault.
func (c *Client) Upgrade(ctx context.Context, path string, q url.Values, protocol string) (*net.UnixConn, http.Header, error) {
	if err := c.checkVersion(ctx); err != nil {
		return nil, nil, err
	}
	control, err := c.dial(ctx)
	if err != nil {
		return nil, nil, c.unreachable(ctx, err, "")
	}
	stop := context.AfterFunc(ctx, func() { _ = control.Close() })
	header, err := c.requestUpgrade(ctx, control, path, q, protocol)
	if !stop() {
		err = c.unreachable(ctx, ctx.Err(), "")
	}
	if err != nil {
		_ = control.Close()
		return nil, nil, err
	}
	return control.(*net.UnixConn), header, nil
}

func (c *Client) requestUpgrade(ctx context.Context, control net.Conn, path string, q url.Values, protocol string) (http.Header, error) {
	req, err := c.newRequest(ctx, http.MethodPost, path, q, nil)
	if err != nil {
		return nil, c.unreachable(ctx, err, "")
	}
	req.Header.Set("Connection", "Upgrade")
	req.Header.Set("Upgrade", protocol)
	req.Header.Set(socket.HeaderReceipts, "1")
	if err := req.Write(control); err != nil {
		return nil, c.unreachable(ctx, err, "")
	}
	resp, err := http.ReadResponse(bufio.NewReader(control), req)
	if err != nil {
		return nil, c.unreachable(ctx, err, "")
	}
	defer resp.Body.Close()
	switch resp.StatusCode {
	case http.StatusSwitchingProtocols:
	case http.StatusOK:
		return nil, errNoUpgrade
	default:
		return nil, c.fault(resp, "")
	}
	if _, err := control.Write([]byte{0}); err != nil {
		return nil, c.unreachable(ctx, err, "")
	}
	return resp.Header, nil
}
