package agentconn

import (
	"context"
	"errors"
	"net/http"

	"github.com/parley-mesh/parley/internal/control/api"
)

// Ping measures a round trip from the agent to another node. With to.Wait, it keeps retrying while the agent
// restarts.
func (c *Client) Ping(ctx context.Context, to api.SendOptions) (pong api.Pong, err error) {
	err = retryIf(ctx, to.Wait, func() error {
		err := c.Call(ctx, "", http.MethodPost, api.PathPing, to.Query(), nil, withMember{&pong, &pong.Member})
		if f, ok := errors.AsType[*api.Fault](err); ok && to.Wait && f.Code == api.CodeUnreachable {
			f.Outcome = api.NotDelivered // a ping is always safe to repeat
		}
		return err
	})
	return pong, err
}

// trace has the agent time the steps of a send.
func (c *Client) trace(ctx context.Context, d api.Delivery) (r api.Result, err error) {
	q := d.Query()
	q[api.ParamHeader] = api.HeaderLines(d.Headers)
	outcome, body := api.Unknown, d.Body
	if d.DryRun {
		outcome, body = api.NotDelivered, nil
	}
	var trace api.Trace
	if err := c.Call(ctx, outcome, http.MethodPost, tracePath(d), q, body, withMember{&trace, &r.Member}); err != nil {
		return r, err
	}
	r.Steps = trace.Steps
	if trace.Fault != nil {
		return r, trace.Fault
	}
	return r, nil
}

func tracePath(d api.Delivery) string {
	switch {
	case d.DryRun && d.Owner != "":
		return api.PathDryRunOwner
	case d.DryRun:
		return api.PathDryRun
	case d.Owner != "":
		return api.PathTraceOwner
	}
	return api.PathTrace
}
