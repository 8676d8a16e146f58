package server

import (
	"context"
	"errors"
	"fmt"
	"runtime/debug"

	"github.com/parley-mesh/parley/internal/control/api"
)

// abandonedCost is the overhead in bytes charged for a message whose caller has disconnected, in addition to its
// body.
const abandonedCost = 16 << 10

// deliverKeyed delivers a message with an idempotency key. Delivery continues until the deadline even if the caller
// is killed, disconnects or cancels. Otherwise the handler would be cancelled, and every retry with that key would
// get the stored failure.
func (b *base) deliverKeyed(caller context.Context, d api.Delivery) (api.Result, error) {
	var result api.Result
	var err error
	done := make(chan struct{})
	abandoned := make(chan bool, 1)
	cost := len(d.Body) + abandonedCost
	b.serving.Go(func() { // exits at the deadline, or when the server closes
		result, err = b.deliverDetached(caller, d)
		close(done)
		if <-abandoned {
			b.abandoned.give(cost)
		}
	})

	select {
	case <-done:
	case <-caller.Done():
		// Return early only if the caller cancelled. After a timeout, wait for the delivery's more informative error.
		// Also wait if the budget for abandoned messages is exhausted, so that the delivery still counts toward the
		// caller's limits.
		if errors.Is(caller.Err(), context.Canceled) && b.ctx.Err() == nil && b.abandoned.take(cost) {
			abandoned <- true
			return api.Result{}, abandonedFault(d, caller.Err())
		}
		<-done
	}
	abandoned <- false
	return result, err
}

func (b *base) deliverDetached(caller context.Context, d api.Delivery) (_ api.Result, err error) {
	defer func() {
		if p := recover(); p != nil {
			b.stats.panics.Add(1)
			b.log.Error("a delivery panicked", "panic", p, "stack", string(debug.Stack()))
			err = errors.New("the agent failed during this call; see its log")
		}
	}()
	ctx, cancel := context.WithCancel(context.WithoutCancel(caller))
	defer cancel()
	defer context.AfterFunc(b.ctx, cancel)()
	if deadline, ok := caller.Deadline(); ok {
		var stop context.CancelFunc
		ctx, stop = context.WithDeadline(ctx, deadline)
		defer stop()
	}
	return b.deliverWhenJoined(ctx, d)
}

func abandonedFault(d api.Delivery, cause error) error {
	reason := fmt.Sprintf("%s to %s was abandoned (%s): it has an idempotency key, so delivery continues until its timeout", d.Kind, d.Node, api.Unknown)
	return api.Explain(api.CodeCanceled, api.Unknown, reason, api.Advise("repeat it with the same %s to get its result", api.OptionKey), cause)
}
