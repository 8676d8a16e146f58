package client

import (
	"context"
	"errors"
	"log/slog"
	"slices"

	"github.com/parley-mesh/parley/internal/control/agentconn"
	"github.com/parley-mesh/parley/internal/control/api"
)

// keepStreaming runs stream, and reruns it whenever the agent restarts. stream must call started once the agent has
// accepted its request, and return nil when it is finished. keepStreaming returns the latest error if ctx is done or
// the failure is permanent.
func keepStreaming(ctx context.Context, log *slog.Logger, stream func(started func()) error) error {
	var hasStarted, isDown bool
	return agentconn.Reconnect(ctx, func(resetBackoff func()) (bool, error) {
		err := stream(func() {
			resetBackoff()
			if isDown {
				log.Info("connected to the Parley agent")
			}
			hasStarted, isDown = true, false
		})
		again := agentconn.IsUnreachable(err) || hasStarted && err != nil && !isPermanent(err)
		if again && !isDown && ctx.Err() == nil {
			isDown = true
			log.Warn("waiting for the Parley agent", "err", publicError(ctx, err))
		}
		return again, err
	})
}

func isPermanent(err error) bool {
	f, ok := errors.AsType[*api.Fault](err)
	return ok && slices.Contains([]api.Code{api.CodeUsage, api.CodeForbidden, api.CodeRefused, api.CodeNoMap}, f.Code)
}

// stream implements an iterator that resumes after a restart of the agent. connect yields the items of one
// connection, and returns nil if the loop has finished or ctx is done.
func stream[T any](parent context.Context, c *Client, log *slog.Logger, yield func(T, error) bool,
	connect func(ctx context.Context, started func(), yield func(T) bool) error) {
	ctx, cancel := untilClosed(parent, c.accepting)
	defer cancel()
	wanted := true
	err := keepStreaming(ctx, log, func(started func()) error {
		return connect(ctx, started, func(item T) bool {
			wanted = yield(item, nil)
			return wanted
		})
	})
	var zero T
	switch {
	case !wanted, parent.Err() != nil:
	case ctx.Err() != nil:
		yield(zero, interrupted(ctx, ""))
	default:
		yield(zero, publicError(ctx, err))
	}
}
