package client

import (
	"context"
	"errors"
	"sync"

	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/control/agentconn"
	"github.com/parley-mesh/parley/internal/control/api"
)

type attempt func(context.Context, *agentconn.SharedSession) error

// call is like await, but applies the default timeout, and makes Shutdown wait for the attempts.
func (c *Client) call(ctx context.Context, unsent string, try attempt) error {
	if _, ok := ctx.Deadline(); !ok {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, c.timeout)
		defer cancel()
	}
	return c.await(ctx, unsent, func(ctx context.Context, session *agentconn.SharedSession) error {
		if !c.calls.enter() {
			return api.NewFault(api.CodeCanceled, unsent, "the client is closed", nil)
		}
		defer c.calls.leave()
		return try(ctx, session)
	})
}

// await runs try, and retries while the agent is unavailable, provided that the attempt cannot have had any effect. It
// returns nil or an *Error. unsent is the outcome to report if no attempt is made. Calls that send no message pass "".
//
// A shutdown of the client interrupts the wait for the agent, but not an attempt that is in progress.
func (c *Client) await(ctx context.Context, unsent string, try attempt) error {
	if ctx.Err() != nil {
		return interrupted(ctx, unsent)
	}
	if c.accepting.Err() != nil {
		return errClosed(unsent)
	}
	if session := c.link.Current(); session != nil {
		if err := try(ctx, session); err == nil || ctx.Err() != nil || !mayRepeat(err, unsent) {
			return c.callError(ctx, err)
		}
	}
	waiting, cancel := untilClosed(ctx, c.accepting)
	defer cancel()
	return c.callError(ctx, agentconn.Reconnect(waiting, func(func()) (bool, error) {
		session, err := c.link.Session(waiting, unsent)
		if err == nil {
			err = try(ctx, session)
		}
		return mayRepeat(err, unsent), err
	}))
}

func mayRepeat(err error, unsent string) bool {
	f, ok := errors.AsType[*api.Fault](err)
	return ok && f.Code == api.CodeUnreachable && (f.Outcome == api.NotDelivered || f.Outcome == unsent)
}

func (c *Client) callError(ctx context.Context, err error) error {
	f, ok := errors.AsType[*api.Fault](err)
	if ok && ctx.Err() == nil && c.accepting.Err() != nil && (f.Code == api.CodeCanceled || f.Code == api.CodeUnreachable) {
		return errClosed(f.Outcome)
	}
	return publicError(ctx, err)
}

// untilClosed returns a copy of ctx that is also canceled, with the cause ErrClosed, when stage is done.
func untilClosed(ctx, stage context.Context) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancelCause(ctx)
	if stage.Err() != nil {
		cancel(ErrClosed)
	}
	stop := context.AfterFunc(stage, func() { cancel(ErrClosed) })
	return ctx, func() {
		stop()
		cancel(nil)
	}
}

// activeCalls counts the calls that are in flight or waiting for capacity, so that a shutdown can wait for them.
type activeCalls struct {
	mu       sync.Mutex
	count    int
	isClosed bool
	changed  await.Notifier
}

// If enter returns true, the caller must call leave.
func (a *activeCalls) enter() bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	if !a.isClosed {
		a.count++
	}
	return !a.isClosed
}

func (a *activeCalls) leave() {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.count--
	if a.count == 0 {
		a.changed.Notify()
	}
}

func (a *activeCalls) close() {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.isClosed = true
}

func (a *activeCalls) wait(ctx context.Context) int {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.changed.Await(&a.mu, ctx.Done(), nil, func() bool { return a.count == 0 })
	return a.count
}
