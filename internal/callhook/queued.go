package callhook

import "context"

type queuedKey struct{}

// OnQueued returns a context for outbox.Outbox.Put, which calls queued once the message has its place in the order.
// The caller may then begin the next Put, and both share a write to disk. A Put that fails may not call it.
func OnQueued(ctx context.Context, queued func()) context.Context {
	return context.WithValue(ctx, queuedKey{}, queued)
}

// Queued calls the function of OnQueued, if ctx has one.
func Queued(ctx context.Context) {
	if queued, ok := ctx.Value(queuedKey{}).(func()); ok {
		queued()
	}
}
