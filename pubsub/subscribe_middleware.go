package pubsub

import (
	"context"
	"errors"
	"sync/atomic"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/unicast"
)

// Use adds middleware to all existing and future subscriptions. It accepts the same functions as
// [unicast.Mux.Use], so one middleware can serve both. Middleware runs in the order in which it was added. Use
// calls each function once.
//
// Middleware sees a published message with the Kind codec.KindPush, no ID or Remote, and the Group of its
// subscription. It must not modify the bytes of Body, which subscriptions share, but may pass a different Body
// to the next handler. It must pass on the context it received, or one derived from it. Replies are ignored.
func (t *Topics) Use(middleware ...func(next unicast.Handler) unicast.Handler) {
	for _, wrap := range middleware {
		l := new(layer)
		l.handler = wrap(unicast.HandlerFunc(l.callNext))
		for list := &t.middleware; !list.CompareAndSwap(nil, l); {
			list = &list.Load().next
		}
	}
}

// A layer is one middleware in an append-only linked list.
type layer struct {
	handler unicast.Handler
	next    atomic.Pointer[layer]
}

type delivery struct {
	to    *Subscription
	kept  bool
	acked bool
}

type deliveryKey struct{}

var errForeignContext = errors.New("middleware passed on an unrelated context; derive it from the context that the middleware received")

func (l *layer) callNext(ctx context.Context, m unicast.Message) ([]byte, error) {
	if next := l.next.Load(); next != nil {
		return next.handler.Handle(ctx, m)
	}
	d, ok := ctx.Value(deliveryKey{}).(delivery)
	if !ok {
		return nil, errForeignContext
	}
	return nil, d.to.handler(ctx, Message{From: m.From, Topic: m.Topic, Body: m.Body, Headers: m.Headers, Kept: d.kept, Acked: d.acked})
}

func (s *Subscription) handlerWithMiddleware() Handler {
	if s.t.middleware.Load() == nil {
		return s.handler
	}
	return s.enterMiddleware
}

func (s *Subscription) enterMiddleware(ctx context.Context, m Message) error {
	first := s.t.middleware.Load()
	proven := s.t.node.Identity() != nil || m.From == s.t.node.Name()
	_, err := first.handler.Handle(context.WithValue(ctx, deliveryKey{}, delivery{s, m.Kept, m.Acked}), unicast.Message{
		Kind: codec.KindPush, From: m.From, Proven: proven, Group: s.group, Topic: m.Topic, Body: m.Body, Headers: m.Headers,
	})
	return err
}

// PatternOf returns the pattern of the subscription for which middleware was called with ctx.
func (topicsAPI) PatternOf(ctx context.Context) string {
	return ctx.Value(deliveryKey{}).(delivery).to.pattern
}
