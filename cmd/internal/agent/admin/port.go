package admin

import (
	"context"
	"errors"
	"net"
	"net/http"
	"net/url"
	"strconv"
	"sync"

	"github.com/parley-mesh/parley/cmd/internal/transfer/tunnel"
	"github.com/parley-mesh/parley/internal/control/agentconn"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/net/sockerr"
)

func (c *Client) Connector(to api.PortTarget) tunnel.Connect {
	return func(ctx context.Context, local func() tunnel.End) error {
		control, err := c.dialPort(ctx, to)
		if err != nil {
			return err
		}
		err = tunnel.Lend(ctx, control, local())
		if errors.Is(err, tunnel.ErrControlClosed) {
			return api.NewFault(api.CodeUnreachable, "", "the agent at "+c.Path()+" has exited, or has dropped the connection to "+to.Node+"; see its log for details", err)
		}
		return err
	}
}

func (c *Client) dialPort(ctx context.Context, to api.PortTarget) (control *net.UnixConn, err error) {
	ctx, cancel := context.WithTimeout(ctx, to.Timeout)
	defer cancel()
	err = agentconn.Reconnect(ctx, func(func()) (again bool, err error) {
		q := url.Values{api.ParamNode: {to.Node}, api.ParamPort: {to.Name}, api.OptionWait.Name: {strconv.FormatBool(to.Wait)}}
		ctx, cancel, q := c.WithGrace(ctx, q)
		defer cancel()
		control, _, err = c.Upgrade(ctx, api.PathConnect, q, api.UpgradePort)
		return to.Wait && agentconn.IsUnreachable(err), err
	})
	return control, err
}

type Exposure struct {
	Name    string
	Groups  []string
	Address tunnel.Address

	Offered func()      // called when the port is offered, and again after each restart of the agent
	Lost    func(error) // called when the connection to the agent is lost
	Refused func(error) // called, possibly concurrently, when a connection does not reach the program
}

// Expose offers a program until ctx is done, and then closes its connections. It survives restarts of the agent.
func (c *Client) Expose(ctx context.Context, x Exposure) error {
	var connections sync.WaitGroup
	defer connections.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	q := url.Values{api.ParamPort: {x.Name}, api.ParamGroup: x.Groups, api.ParamEndpoint: {x.Address.String()}}
	wasOffered := false
	err := agentconn.Reconnect(ctx, func(connected func()) (bool, error) {
		isOffered := false
		for call, err := range agentconn.StreamOf[api.PortCall](ctx, c.Client, http.MethodPost, api.PathExpose, q) {
			switch {
			case err != nil:
				if isOffered {
					x.Lost(err)
				}
				return wasOffered && agentconn.IsUnreachable(err), err
			case call.ID == "":
				isOffered, wasOffered = true, true
				connected()
				x.Offered()
			default:
				connections.Go(func() { c.answerPortCall(ctx, x, api.PathExpose+"/"+call.ID) })
			}
		}
		return false, nil
	})
	if ctx.Err() != nil {
		return nil
	}
	return err
}

// answerPortCall dials the program and lends the connection to the agent. Later errors on the connection are left for
// the agent and the two programs to report.
func (c *Client) answerPortCall(ctx context.Context, x Exposure, path string) {
	dialing, cancel := context.WithTimeout(ctx, tunnel.ReachTime)
	defer cancel()
	refuse := func(err error) {
		if ctx.Err() == nil {
			x.Refused(err)
		}
		_ = c.Call(dialing, "", http.MethodPost, path, url.Values{api.ParamReason: {err.Error()}}, nil, nil)
	}
	local, err := x.Address.Dial(dialing)
	if err != nil {
		refuse(err)
		return
	}
	lend := tunnel.Connect(func(ctx context.Context, local func() tunnel.End) error {
		control, _, err := c.Upgrade(dialing, path, nil, api.UpgradePort)
		if err != nil {
			return err
		}
		return tunnel.Lend(ctx, control, local())
	})
	if err := lend.With(ctx, local); sockerr.NoFiles(err) {
		refuse(tunnel.ErrNoFiles)
	}
}
