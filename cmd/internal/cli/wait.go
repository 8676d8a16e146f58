package cli

import (
	"context"
	"errors"
	"time"

	"github.com/parley-mesh/parley/cmd/internal/api"
	"github.com/parley-mesh/parley/internal/await"
)

// This file has --wait for publish and broadcast. For a message to one receiver the agent does the waiting.

// receiverPoll is the time between two attempts.
const receiverPoll = 100 * time.Millisecond

// pauseBeforeRepeat waits for the next attempt. It returns false if ctx leaves no time for one.
func pauseBeforeRepeat(ctx context.Context) bool {
	if remaining(ctx) <= 2*receiverPoll {
		return false
	}
	await.Sleep(ctx, receiverPoll) // after an interrupt the next call fails
	return true
}

// awaitingSubscriber returns m.Deliver, except that it repeats a publish with Wait until there is a subscriber.
func awaitingSubscriber(m api.Sender) func(context.Context, api.Delivery) (api.Result, error) {
	return func(ctx context.Context, d api.Delivery) (api.Result, error) {
		for {
			r, err := m.Deliver(ctx, d)
			waits := err == nil && d.Kind == api.KindPublish && d.Wait && r.Published.Nodes+r.Published.Groups == 0
			if !waits || !pauseBeforeRepeat(ctx) {
				return r, err
			}
		}
	}
}

// foundNoReceiver reports whether err says that a message went to nobody, for lack of a member or listener.
func foundNoReceiver(err error) bool {
	f, ok := errors.AsType[*api.Fault](err)
	return ok && f.Outcome == api.NotDelivered && (f.Code == api.CodeNoListener || f.Code == api.CodeEmptyGroup)
}
