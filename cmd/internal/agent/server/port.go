package server

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"

	"github.com/parley-mesh/parley/cmd/internal/transfer/tunnel"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/net/sockerr"
)

// These calls serve "parley connect" and "parley expose". api.PathConnect documents the protocol.

func withPorts(handle func(*apiCall, context.Context, *tunnel.Set) (any, error)) func(*apiCall, context.Context) (any, error) {
	return func(c *apiCall, ctx context.Context) (any, error) {
		ports := c.agent.Ports()
		if ports == nil {
			return nil, usage("this agent has no ports")
		}
		return handle(c, ctx, ports)
	}
}

func (c *apiCall) connect(ctx context.Context, ports *tunnel.Set) (any, error) {
	to := api.PortTarget{Node: c.to.Node, Name: c.params.Get(api.ParamPort), Timeout: c.timeout, Wait: c.to.Wait}
	return nil, ports.Connect(ctx, to, func() (tunnel.End, error) { return c.borrow(ctx) })
}

func (c *apiCall) expose(ctx context.Context, ports *tunnel.Set) (any, error) {
	label := fmt.Sprintf("%.300s", c.params.Get(api.ParamEndpoint)) // only for display
	return streamLines(c, ports.Expose(ctx, api.Port{Name: c.params.Get(api.ParamPort), Groups: c.params[api.ParamGroup], To: label}))
}

func (c *apiCall) answerPortCall(ctx context.Context, ports *tunnel.Set) (any, error) {
	id := c.params.Get("id")
	if reason := c.params.Get(api.ParamReason); reason != "" {
		ports.Answer(id, nil, tunnel.Reason(fmt.Sprintf("%.200s", reason)))
		return struct{}{}, nil
	}
	local, err := c.borrow(ctx)
	switch {
	case sockerr.NoFiles(err):
		err = tunnel.ErrNoFiles
	case err != nil:
		err = errors.New(`its "parley expose" did not hand over a connection`)
	}
	ports.Answer(id, local, err)
	return nil, nil
}

// borrow switches protocols and receives the local connection that the caller wants to forward. That connection
// outlives the call.
func (c *apiCall) borrow(ctx context.Context) (tunnel.End, error) {
	c.serving.Add(1) // package http does not wait for a hijacked connection
	defer c.serving.Done()
	control, err := c.switchProtocols(ctx, http.Header{"Upgrade": {api.UpgradePort}})
	if err != nil {
		return nil, err
	}
	return tunnel.Borrow(ctx, control.(*net.UnixConn))
}
