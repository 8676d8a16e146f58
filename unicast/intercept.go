package unicast

import (
	"context"
	"slices"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/callhook"
)

func init() {
	callhook.Unicast = func(config any, hook *callhook.Hook) { config.(*Config).hook = hook }
}

// callOfUser is call, through the hook if there is one.
func (m *Messenger) callOfUser(ctx context.Context, kind codec.Kind, node, topic string, body, into []byte, options []CallOption) ([]byte, error) {
	if m.cfg.hook == nil {
		return m.call(ctx, kind, node, topic, body, into, options)
	}
	copied := slices.Clone(options) // or they would escape to the heap without a hook, too
	return intercept(ctx, m, callhook.Info{Op: kind.String(), To: node, Topic: topic, Size: len(body)}, func(ctx context.Context) ([]byte, error) {
		return m.call(ctx, kind, node, topic, body, into, copied)
	})
}

func (m *Messenger) interceptPush(ctx context.Context, node, topic string, body []byte) error {
	_, err := intercept(ctx, m, callhook.Info{Op: "push", To: node, Topic: topic, Size: len(body)}, func(ctx context.Context) (struct{}, error) {
		return struct{}{}, m.queuePush(ctx, node, topic, body)
	})
	return err
}

func (m *Messenger) interceptStream(ctx context.Context, node, topic string) (*Stream, error) {
	return intercept(ctx, m, callhook.Info{Op: "stream", To: node, Topic: topic}, func(ctx context.Context) (*Stream, error) {
		return m.openStream(ctx, node, topic)
	})
}

// intercept passes a call through the hook. A call that the hook rejects is NotDelivered.
func intercept[T any](ctx context.Context, m *Messenger, call callhook.Info, send func(context.Context) (T, error)) (T, error) {
	return callhook.Do(ctx, m.cfg.hook, call, send, func(reason error) error {
		failure := &Error{Op: call.Op, Node: call.To, Outcome: NotDelivered, Err: reason}
		if codec.IsGroup(call.To) {
			failure.Group = call.To
		}
		return failure
	})
}
