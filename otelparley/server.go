package otelparley

import (
	"context"

	"go.opentelemetry.io/otel/propagation"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/broadcast"
	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/wiring"
	"github.com/parley-mesh/parley/outbox"
	"github.com/parley-mesh/parley/unicast"
)

var patternOf = friend.Of(new(unicast.Messenger)).PatternOf

type server struct {
	*recorder
	propagator propagation.TextMapPropagator
}

func (s *server) serve(ctx context.Context, op, pattern string, msg parley.Message, handle func(context.Context) error) (err error) {
	ctx, m := s.start(s.propagator.Extract(ctx, new(msg.Headers)), op, pattern, msg.Topic)
	m.annotate(peerKey, msg.From)
	err = errPanic // remains if handle does not return
	defer func() { m.end(handlerOutcome(ctx, op, err), err) }()
	return handle(ctx)
}

func (s *server) serveMessage(ctx context.Context, op, pattern string, m parley.Message, h parley.Handler) (reply []byte, err error) {
	err = s.serve(ctx, op, pattern, m, func(ctx context.Context) error {
		reply, err = h.Handle(ctx, m)
		return err
	})
	return reply, err
}

func (s *server) wrapHandlers(cfg *parley.Config) {
	if cfg.Handler != nil {
		cfg.Handler = &handler{s, cfg.Handler}
	}
	if next := cfg.BroadcastHandler; next != nil {
		cfg.BroadcastHandler = broadcast.HandlerFunc(func(ctx context.Context, m broadcast.Message) error {
			msg := parley.Message{From: m.From, Topic: m.Topic, Headers: m.Headers}
			return s.serve(ctx, "broadcast", "*", msg, func(ctx context.Context) error { return next.HandleBroadcast(ctx, m) })
		})
	}
	if next := cfg.InboxHandler; next != nil {
		cfg.InboxHandler = outbox.HandlerFunc(func(ctx context.Context, tx *outbox.Tx, m outbox.Message) error {
			msg := parley.Message{From: m.From, Topic: m.Topic, Headers: m.Headers}
			return s.serve(ctx, "put", "*", msg, func(ctx context.Context) error { return next.Handle(ctx, tx, m) })
		})
	}
	onStart := friend.Of(cfg).OnStart
	friend.Of(cfg).OnStart = func(node *parley.Node) {
		node.Topics.Use(func(next parley.Handler) parley.Handler {
			return parley.HandlerFunc(func(ctx context.Context, m parley.Message) ([]byte, error) {
				return s.serveMessage(ctx, "publish", friend.Of(node.Topics).PatternOf(ctx), m, next)
			})
		})
		if onStart != nil {
			onStart(node)
		}
	}
}

// A handler wraps Config.Handler. It must not implement HandleStream, or streams without a route would be accepted.
type handler struct {
	*server
	next parley.Handler
}

var _ wiring.StreamWrapper[parley.StreamHandler] = (*handler)(nil)

func (h *handler) Unwrap() parley.Handler { return h.next }

func (h *handler) Handle(ctx context.Context, m parley.Message) ([]byte, error) {
	op := m.Kind.String()
	if parley.Durable(ctx) != nil {
		op = "put"
	}
	return h.serveMessage(ctx, op, patternOf(h.next, m.Topic, false), m, h.next)
}

func (h *handler) WrapStream(next parley.StreamHandler) parley.StreamHandler {
	return parley.StreamHandlerFunc(func(ctx context.Context, s *parley.Stream) error {
		pattern, msg := patternOf(h.next, s.Topic(), true), parley.Message{From: s.Node(), Topic: s.Topic(), Headers: s.Headers()}
		return h.serve(ctx, "stream", pattern, msg, func(ctx context.Context) error { return next.HandleStream(ctx, s) })
	})
}
