package agentconn

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/control/socket"
)

// Delays between attempts to reach the agent. They are short, because dialing a local socket is cheap.
const (
	minRetryDelay = 50 * time.Millisecond
	maxRetryDelay = 250 * time.Millisecond
)

// Reconnect calls try, with exponential backoff, until try returns false or ctx is done. It returns try's last error.
// try should call connected after a successful connection, to reset the backoff.
func Reconnect(ctx context.Context, try func(connected func()) (again bool, err error)) error {
	retry := await.Backoff{Min: minRetryDelay, Max: maxRetryDelay}
	for {
		again, err := try(retry.Reset)
		if !again || !retry.Sleep(ctx) {
			return err
		}
	}
}

// retryWhileUnreachable repeats try until ctx is done, for as long as it fails because the agent is not running or is
// stopping. It never resends a message that may have been delivered.
func retryWhileUnreachable(ctx context.Context, try func() error) error {
	err := Reconnect(ctx, func(func()) (bool, error) {
		err := try()
		return isRetryable(err), err
	})
	if isRetryable(err) {
		return api.NewFault(api.CodeUnreachable, api.NotDelivered, "gave up waiting for the local agent: "+err.Error(), err)
	}
	return err
}

// AwaitReady polls the agent until it has reached its cluster; until then, its member list is incomplete. An agent that
// is shutting down is not ready either, so AwaitReady fails when that agent exits. If waiting is not nil, it is
// called with each report that is not ready.
func (c *Client) AwaitReady(ctx context.Context, waiting func(api.Info)) (api.Info, error) {
	retry := await.Backoff{Min: minRetryDelay, Max: time.Second}
	for {
		info, err := c.Info(ctx)
		if err != nil || !info.NotReady && info.NotJoined == "" {
			return info, err
		}
		if waiting != nil {
			waiting(info)
		}
		if !retry.Sleep(ctx) {
			return info, ctx.Err()
		}
	}
}

// IsUnreachable reports whether err means that the agent is not running, is shutting down or does not respond.
func IsUnreachable(err error) bool {
	f, ok := errors.AsType[*api.Fault](err)
	return ok && f.Code == api.CodeUnreachable
}

func isRetryable(err error) bool {
	f, ok := errors.AsType[*api.Fault](err)
	return ok && f.Code == api.CodeUnreachable && f.Outcome == api.NotDelivered
}

// AwaitAgent is like socket.Choose, but waits until the agent accepts connections or ctx is done.
func AwaitAgent(ctx context.Context, given, name string) (path string, err error) {
	err = retryWhileUnreachable(ctx, func() error {
		path, err = socket.Choose(given, name)
		if f, ok := errors.AsType[*api.Fault](err); ok {
			return api.NewFault(f.Code, api.NotDelivered, f.Message, err)
		}
		if err == nil && !socket.Live(path) {
			return api.NewFault(api.CodeUnreachable, api.NotDelivered,
				fmt.Sprintf(`no agent responds at %s (%s); start one with "parley agent"`, path, api.NotDelivered), nil)
		}
		return err
	})
	return path, err
}
