package tracing_test

import (
	"context"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"go.opentelemetry.io/otel"
	"go.opentelemetry.io/otel/propagation"
	sdk "go.opentelemetry.io/otel/sdk/trace"
	"go.opentelemetry.io/otel/sdk/trace/tracetest"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/examples/embed/tracing"
	"github.com/parley-mesh/parley/parleytest"
)

func startTraced(c *parleytest.Cluster, cfg parley.Config, mux *parley.Mux) *parley.Node {
	cfg.Handler = mux
	cfg.Intercept = tracing.Outgoing
	mux.Use(tracing.Incoming)
	node := c.Start(cfg)
	node.Topics.Use(tracing.Incoming)
	return node
}

// An order passes three nodes by a request, a topic, an outbox and a broadcast.
func TestOneTraceThroughAllKindsOfMessage(t *testing.T) {
	spans := tracetest.NewSpanRecorder()
	otel.SetTracerProvider(sdk.NewTracerProvider(sdk.WithSpanProcessor(spans)))
	otel.SetTextMapPropagator(propagation.TraceContext{})

	synctest.Test(t, func(t *testing.T) {
		c := parleytest.New(t)
		frontMux, shopMux, billingMux := parley.NewMux(), parley.NewMux(), parley.NewMux()
		front := startTraced(c, parley.Config{Name: "front"}, frontMux)
		shop := startTraced(c, parley.Config{Name: "shop"}, shopMux)
		billing := startTraced(c, parley.Config{Name: "billing", DataDir: t.TempDir()}, billingMux)

		parley.Receive(shopMux, "order", func(ctx context.Context, _ parley.Message, id int) error {
			_, err := parley.Publish(ctx, shop, "ordered", id)
			return err
		})
		_, err := parley.Subscribe(billing, "ordered", func(ctx context.Context, _ parley.Published, id int) error {
			_, err := parley.Put(ctx, billing, "shop", "paid", id, parley.PutOptions{})
			return err
		})
		if err != nil {
			t.Fatal(err)
		}
		parley.Receive(shopMux, "paid", func(ctx context.Context, _ parley.Message, id int) error {
			_, err := parley.BroadcastTo(ctx, shop, "@fronts", "sold", id)
			return err
		})
		parley.Receive(frontMux, "sold", func(context.Context, parley.Message, int) error { return nil })
		if err := front.Enter("fronts"); err != nil {
			t.Fatal(err)
		}
		c.Converge()

		if _, err := parley.Ask[any](t.Context(), front, "shop", "order", 7); err != nil {
			t.Fatal(err)
		}
		time.Sleep(time.Minute)
	})

	want := []string{
		"request order", "handle order", "publish ordered", "handle ordered",
		"put paid", "handle paid", "broadcast sold", "handle sold",
	}
	ended := spans.Ended()
	if got := chainOf(ended); !slices.Equal(got, want) || len(ended) != len(want) {
		t.Errorf("got %d spans with the chain %q, want %q", len(ended), got, want)
	}
}

// chainOf returns the names of the root span and its descendants, following the first child of each.
func chainOf(spans []sdk.ReadOnlySpan) (names []string) {
	next := slices.IndexFunc(spans, func(s sdk.ReadOnlySpan) bool { return !s.Parent().IsValid() })
	for next >= 0 {
		parent := spans[next]
		names = append(names, parent.Name())
		next = slices.IndexFunc(spans, func(s sdk.ReadOnlySpan) bool {
			return s.Parent().SpanID() == parent.SpanContext().SpanID() && s.SpanContext().TraceID() == parent.SpanContext().TraceID()
		})
	}
	return names
}
