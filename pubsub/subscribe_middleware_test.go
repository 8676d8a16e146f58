package pubsub_test

import (
	"context"
	"reflect"
	"testing"

	"github.com/parley-mesh/parley/pubsub"
	"github.com/parley-mesh/parley/unicast"
)

func TestMiddlewarePreservesMessageFields(t *testing.T) {
	simulate(t, func(w *world) {
		n := w.node("a")
		n.Topics.Use(func(next unicast.Handler) unicast.Handler { return next })
		w.publish(n, "t", "kept", pubsub.Keep)
		received := make(chan pubsub.Message, 3)
		w.subscribe(n, "t", func(_ context.Context, m pubsub.Message) error {
			received <- m
			return nil
		})
		settle()
		w.publish(n, "t", "plain")
		w.publish(n, "t", "acked", pubsub.Acked)

		for _, want := range []pubsub.Message{
			{From: "a", Topic: "t", Body: []byte("kept"), Kept: true},
			{From: "a", Topic: "t", Body: []byte("plain")},
			{From: "a", Topic: "t", Body: []byte("acked"), Acked: true},
		} {
			if got := <-received; !reflect.DeepEqual(got, want) {
				w.Errorf("the handler got %+v, want %+v", got, want)
			}
		}
	})
}
