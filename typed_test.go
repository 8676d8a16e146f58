package parley_test

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/parleytest"
)

type parcel struct{ Weight int }

// typedCalls sends v with each typed function, on a topic named after that function.
func typedCalls(ctx context.Context, n *parley.Node, v any) map[string]error {
	return map[string]error{
		"send":      parley.Send(ctx, n, "a", "send", v),
		"ask":       errorOf(parley.Ask[parcel](ctx, n, "a", "ask", v)),
		"push":      parley.Push(ctx, n, "a", "push", v),
		"broadcast": errorOf(parley.Broadcast(ctx, n, "broadcast", v)),
		"to":        errorOf(parley.BroadcastTo(ctx, n, "@all", "to", v)),
		"publish":   errorOf(parley.Publish(ctx, n, "publish", v, parley.Acked)),
		"put":       errorOf(parley.Put(ctx, n, "a", "put", v, parley.PutOptions{})),
	}
}

func TestTypedFunctionsEncodeAndDecode(t *testing.T) {
	simulate(t, func(t *testing.T, c *parleytest.Cluster) {
		var arrived lineLog
		mux := parley.NewMux()
		parley.Receive(mux, "*", func(_ context.Context, m parley.Message, p parcel) error {
			arrived.add("%s %d", m.Topic, p.Weight)
			return nil
		})
		a := c.Start(parley.Config{Name: "a", Handler: mux})
		must(t, a.Enter("all"))
		must(t, errorOf(parley.Subscribe(a, "*", func(_ context.Context, m parley.Published, p parcel) error {
			arrived.add("%s %d", m.Topic, p.Weight)
			return nil
		})))
		b := c.Start(parley.Config{Name: "b", DataDir: t.TempDir()})
		c.Converge()

		for call, err := range typedCalls(t.Context(), b, parcel{7}) {
			if err != nil {
				t.Errorf("%s: %v", call, err)
			}
		}
		for call, err := range typedCalls(t.Context(), b, func() {}) {
			if err == nil || !strings.Contains(err.Error(), "unsupported type") {
				t.Errorf("%s of a function: got %v, want an unsupported type error", call, err)
			}
		}
		wrong := typedCalls(t.Context(), b, "no parcel")
		for _, call := range []string{"send", "ask", "broadcast", "to", "publish"} {
			if err := wrong[call]; err == nil || !strings.Contains(err.Error(), parley.CodeBadRequest) {
				t.Errorf("%s of the wrong type: got %v, want CodeBadRequest", call, err)
			}
		}
		time.Sleep(time.Second)
		arrived.want(t, "send 7", "ask 7", "push 7", "broadcast 7", "to 7", "publish 7", "put 7")

		if _, err := parley.Put(t.Context(), a, "b", "put", parcel{}, parley.PutOptions{}); !errors.Is(err, parley.ErrNoOutbox) {
			t.Errorf("without a data directory: got %v, want ErrNoOutbox", err)
		}
	})
}
