package parley

import (
	"context"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/callhook"
)

// Interceptor surrounds the outgoing calls of a node; see [Config.Intercept]. It runs on the caller's goroutine.
//
// It makes the call by calling next once, with ctx or a context derived from it. The caller then gets the result of
// next, whatever the Interceptor returns, so outcomes stay true. Or it rejects the call by returning an error
// without calling next: nothing is sent, and the caller's error wraps that one.
//
// For a stream, next returns when the stream is open. For a push, a publish and a put it returns when those calls
// do, which as a rule is before the message is handled.
type Interceptor func(ctx context.Context, call *Call, next func(context.Context) error) error

// Call describes an outgoing call to an [Interceptor].
type Call struct {
	// Op is "send", "request", "push", "stream", "broadcast", "publish", "put" for the outbox,
	// or "gossip" for a best-effort broadcast, which has neither a context nor headers.
	Op string

	To    string // a node or group; empty for a publish, and for a broadcast to all
	Topic string
	Size  int // of the body, in bytes

	// Headers go with the message. They begin as those of the context, and are the only field that may be changed.
	// A pointer to them is a carrier for OpenTelemetry's propagators.
	Headers Headers
}

// installInterceptor gives c.Intercept to all parts that send.
func (c *Config) installInterceptor() {
	if c.Intercept == nil {
		return
	}
	hook := &callhook.Hook{Intercept: c.Intercept.around}
	callhook.Unicast(&c.Mail, hook)
	callhook.Broadcast(&c.Broadcast, hook)
	callhook.Topics(&c.Topics, hook)
	callhook.Outbox(&c.Outbox, hook)
}

// around calls f, and passes on the headers that it sets.
func (f Interceptor) around(ctx context.Context, c callhook.Info, next func(context.Context) error) error {
	given := codec.HeadersFrom(ctx)
	call := &Call{Op: c.Op, To: c.To, Topic: c.Topic, Size: c.Size, Headers: given}
	return f(ctx, call, func(ctx context.Context) error {
		if call.Headers != given {
			ctx = codec.WithHeaders(ctx, call.Headers)
		}
		return next(ctx)
	})
}
