package admin

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"net/url"
	"os"
	"time"

	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/control/socket"
	"github.com/parley-mesh/parley/internal/net/underlay"
)

type router struct{ d *Directory }

// Dial returns underlay.ErrDirect if the caller should dial directly, including when the agent is unreachable.
func (r router) Dial(ctx context.Context, node, service, address string) (net.Conn, error) {
	q := url.Values{api.ParamNode: {node}, api.ParamService: {service}, api.ParamEndpoint: {address}}
	if deadline, ok := ctx.Deadline(); ok {
		q.Set(api.ParamTimeout, max(time.Until(deadline), 0).String())
	}
	if !socket.PassesDescriptors {
		return r.d.dialService(ctx, q, api.UpgradeBytes)
	}
	conn, err := r.d.dialService(ctx, q, api.UpgradeDescriptors)
	if errors.Is(err, socket.ErrNoDescriptor) {
		return r.d.dialService(ctx, q, api.UpgradeBytes)
	}
	return conn, err
}

func (d *Directory) dialService(ctx context.Context, q url.Values, protocol string) (net.Conn, error) {
	control, header, err := d.client.Upgrade(ctx, api.PathDial, q, protocol)
	if f, ok := errors.AsType[*api.Fault](err); ok && f.Code == api.CodeNoReply {
		return nil, errors.New(f.Message) // the provider failed, not the agent
	}
	switch {
	case err != nil && ctx.Err() != nil:
		return nil, context.Cause(ctx)
	case err != nil:
		return nil, underlay.ErrDirect
	case header.Get("Upgrade") == api.UpgradeBytes:
		remote, _ := netip.ParseAddrPort(header.Get(api.HeaderRemote))
		return &copiedConn{control, net.TCPAddrFromAddrPort(remote)}, nil
	}
	defer context.AfterFunc(ctx, func() { _ = control.Close() })()
	conn, err := socket.Take(control)
	if err != nil {
		_ = control.Close()
		return nil, fmt.Errorf("receiving the connection from the agent at %s: %w", d.client.Path(), err)
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.ctx.Err() != nil {
		_ = control.Close()
		return conn, nil
	}
	d.running.Go(func() { d.closeWhenLost(conn, control) })
	return conn, nil
}

// closedPollInterval is how often closeWhenLost checks whether its connection has been closed. It has to poll because
// the caller gets the connection unwrapped, so Close cannot be intercepted.
const closedPollInterval = 2 * time.Second

// closeWhenLost closes conn if the agent signals on control that the route is lost. It also returns when conn,
// control or the Directory is closed.
func (d *Directory) closeWhenLost(conn, control net.Conn) {
	defer control.Close()
	defer context.AfterFunc(d.ctx, func() { _ = control.Close() })()
	for !underlay.IsClosed(conn) {
		_ = control.SetReadDeadline(time.Now().Add(closedPollInterval))
		_, err := control.Read(make([]byte, 1))
		if err == nil {
			_ = conn.Close()
		}
		if !errors.Is(err, os.ErrDeadlineExceeded) {
			return
		}
	}
}

// copiedConn is a connection to a peer that is proxied through the agent.
type copiedConn struct {
	*net.UnixConn
	remote net.Addr
}

func (c *copiedConn) RemoteAddr() net.Addr { return c.remote }
