package server

import (
	"context"
	"iter"

	"github.com/parley-mesh/parley/cmd/internal/api"
)

// identityFeeder is a Backend whose identity other processes use.
type identityFeeder interface {
	IdentityFeed(ctx context.Context) iter.Seq2[api.IdentityFeed, error]
}

func (c *apiCall) identityFeed(ctx context.Context) (any, error) {
	feeder, ok := c.agent.(identityFeeder)
	if !ok {
		return nil, usage("the agent has no identity")
	}
	return streamLines(c, feeder.IdentityFeed(ctx))
}
