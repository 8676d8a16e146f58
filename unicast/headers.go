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

// ReadsHeaders reports whether the release of node has headers. It asks once for each instance.
//
// Deprecated:
// It is for Parley's own packages. Use [WithHeaders] with any node; one that reads no headers gets the message without
// them.
func (m *Messenger) ReadsHeaders(ctx context.Context, node string) (bool, error) {
	if node == m.name {
		return true, nil
	}
	c := m.newCallState(ctx)
	defer m.releaseCallState(c)
	level, failure := m.pool.Protocol(c.ctx, node)
	if failure != nil {
		return false, &Error{Op: "ping", Node: node, URL: failure.URL, Outcome: NotDelivered, Err: failure.Err}
	}
	return level >= 2, nil
}

// withoutHeaders returns env for an older release. env keeps its headers for further attempts.
func (m *Messenger) withoutHeaders(env *codec.Envelope) *codec.Envelope {
	if env.Headers.IsZero() {
		return env
	}
	m.counters.headersDropped.Add(1)
	bare := *env
	bare.Headers = codec.Headers{}
	return &bare
}

// headerBytes is what h counts in a queue.
func headerBytes(h codec.Headers) int { return h.Size() - codec.Headers{}.Size() }
