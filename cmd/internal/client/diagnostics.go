package client

import (
	"context"

	"github.com/parley-mesh/parley/cmd/internal/admin"
	"github.com/parley-mesh/parley/cmd/internal/doctor"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/status"
)

// Cluster has the calls that work through a Client as well as through a temporary node.
type Cluster interface {
	api.Sender

	// Examine asks the nodes for their reports and diagnoses them.
	Examine(ctx context.Context, q doctor.Query) (doctor.View, error)
	// RoundTrip returns what the probes between two nodes have measured.
	RoundTrip(ctx context.Context, between api.Pair) (status.Link, error)
	// Subscriptions lists the subscriptions of all nodes, or those that match topic.
	Subscriptions(ctx context.Context, topic string) ([]api.Subscription, error)
	// Nearby looks for the receivers that a message without one may have been meant for.
	Nearby(ctx context.Context, miss api.Miss) (api.Nearby, error)
	// Revocations publishes a signed revocation list, or returns the published ones.
	Revocations(ctx context.Context, p api.Publication) (api.PublicationReport, error)
	// Charter takes a step of a command of the authority.
	Charter(ctx context.Context, call admin.CharterCall) (admin.CharterAnswer, error)
}

// Examine returns the agent's diagnosis of the cluster.
func (c *Client) Examine(ctx context.Context, q doctor.Query) (doctor.View, error) {
	return postJSON[doctor.View](ctx, c, api.PathExamine, q)
}

// RoundTrip returns the measured round trip between two nodes.
func (c *Client) RoundTrip(ctx context.Context, between api.Pair) (status.Link, error) {
	return postJSON[status.Link](ctx, c, api.PathRoundTrip, between)
}

// Subscriptions lists the subscriptions of all nodes, or those that match topic.
func (c *Client) Subscriptions(ctx context.Context, topic string) ([]api.Subscription, error) {
	return postJSON[[]api.Subscription](ctx, c, api.PathSubscriptions, topic)
}

// Nearby looks for the receivers that a message without one may have been meant for.
func (c *Client) Nearby(ctx context.Context, miss api.Miss) (api.Nearby, error) {
	return postJSON[api.Nearby](ctx, c, api.PathNearby, miss)
}
