package unicast

import (
	"context"

	"github.com/parley-mesh/parley/codec"
)

// WithHeaders returns a context whose messages carry h, in place of any headers of ctx. That holds
// for Push, Send, Request and Stream.
//
//	h, err := codec.NewHeaders("traceparent", parent)
//	…
//	err = mail.Send(unicast.WithHeaders(ctx, h), "node2", "orders.create", body)
//
// The handler finds them in [Message].Headers or [Stream.Headers]. Its context has none, so
// headers travel further only if the handler passes them on.
//
// A receiver whose release has no headers gets the message without them; [Stats] counts that.
func WithHeaders(ctx context.Context, h codec.Headers) context.Context {
	return codec.WithHeaders(ctx, h)
}

// headerBytes is what h counts in a queue.
func headerBytes(h codec.Headers) int { return h.Size() - codec.Headers{}.Size() }
