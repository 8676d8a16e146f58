package otelparley_test

import (
	"context"
	"log/slog"
	"testing"

	metricnoop "go.opentelemetry.io/otel/metric/noop"
	sdkmetric "go.opentelemetry.io/otel/sdk/metric"
	sdktrace "go.opentelemetry.io/otel/sdk/trace"
	tracenoop "go.opentelemetry.io/otel/trace/noop"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/otelparley"
)

// BenchmarkAsk measures both sides of a request between two nodes on loopback. The SDK samples every span and exports
// none.
func BenchmarkAsk(b *testing.B) {
	for _, bb := range []struct {
		name string
		opts []otelparley.Option
	}{
		{"plain", nil},
		{"noop", []otelparley.Option{
			otelparley.WithTracerProvider(tracenoop.NewTracerProvider()),
			otelparley.WithMeterProvider(metricnoop.NewMeterProvider()),
		}},
		{"sdk", []otelparley.Option{
			otelparley.WithTracerProvider(sdktrace.NewTracerProvider()),
			otelparley.WithMeterProvider(sdkmetric.NewMeterProvider(sdkmetric.WithReader(sdkmetric.NewManualReader()))),
		}},
	} {
		b.Run(bb.name, func(b *testing.B) {
			mux := parley.NewMux()
			parley.Handle(mux, "orders.*", func(_ context.Context, _ parley.Message, n int) (int, error) { return n, nil })
			start := func(name string, seeds ...string) *parley.Node {
				cfg := parley.Config{Name: name, Bind: "127.0.0.1:0", Seeds: seeds, Handler: mux, Logger: slog.New(slog.DiscardHandler)}
				if bb.opts != nil {
					otelparley.Instrument(&cfg, append(bb.opts, otelparley.WithTopics("orders.*"))...)
				}
				node, err := parley.Start(cfg)
				must(b, err)
				b.Cleanup(func() { must(b, node.Close()) })
				must(b, node.Join(b.Context()))
				return node
			}
			shop := start("shop", start("billing").Addr())
			b.ReportAllocs()
			for b.Loop() {
				if _, err := parley.Ask[int](b.Context(), shop, "billing", "orders.7", 1); err != nil {
					b.Fatal(err)
				}
			}
		})
	}
}
