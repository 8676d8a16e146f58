package admin

import (
	"context"

	"github.com/parley-mesh/parley/cmd/internal/doctor"
	"github.com/parley-mesh/parley/internal/control/agentconn"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/monitor/backlog"
	"github.com/parley-mesh/parley/internal/monitor/status"
)

// Cluster is the set of calls that both a Client and a temporary node support.
type Cluster interface {
	api.Sender

	Examine(ctx context.Context, q doctor.Query) (doctor.View, error)
	Backlog(ctx context.Context, group string) (backlog.Summary, error)
	RoundTrip(ctx context.Context, between api.Pair) (status.Link, error)
	Subscriptions(ctx context.Context, topic string) ([]api.Subscription, error)
	// Nearby searches for likely intended receivers of a message that found none.
	Nearby(ctx context.Context, miss api.Miss) (api.Nearby, error)
	// Revocations publishes a signed revocation list, or returns the published ones.
	Revocations(ctx context.Context, p api.Publication) (api.PublicationReport, error)
	Charter(ctx context.Context, call CharterCall) (CharterAnswer, error)
}

func (c *Client) Examine(ctx context.Context, q doctor.Query) (doctor.View, error) {
	return agentconn.PostJSON[doctor.View](ctx, c.Client, api.PathExamine, q)
}

func (c *Client) RoundTrip(ctx context.Context, between api.Pair) (status.Link, error) {
	return agentconn.PostJSON[status.Link](ctx, c.Client, api.PathRoundTrip, between)
}

func (c *Client) Subscriptions(ctx context.Context, topic string) ([]api.Subscription, error) {
	return agentconn.PostJSON[[]api.Subscription](ctx, c.Client, api.PathSubscriptions, topic)
}

func (c *Client) Nearby(ctx context.Context, miss api.Miss) (api.Nearby, error) {
	return agentconn.PostJSON[api.Nearby](ctx, c.Client, api.PathNearby, miss)
}

func (c *Client) Charter(ctx context.Context, call CharterCall) (CharterAnswer, error) {
	return agentconn.PostJSON[CharterAnswer](ctx, c.Client, api.PathCharter, call)
}
