package otelparley_test

import (
	"context"
	"fmt"
	"log"

	"go.opentelemetry.io/otel"
	"go.opentelemetry.io/otel/propagation"
	sdkmetric "go.opentelemetry.io/otel/sdk/metric"
	sdktrace "go.opentelemetry.io/otel/sdk/trace"
	"go.opentelemetry.io/otel/sdk/trace/tracetest"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/otelparley"
)

func Example() {
	ctx := context.Background()
	exporter, reader := tracetest.NewInMemoryExporter(), sdkmetric.NewManualReader() // a service would use OTLP
	mux := parley.NewMux()
	parley.Handle(mux, "orders.*", func(context.Context, parley.Message, struct{}) (string, error) {
		return "shipped", nil
	})

	traces := sdktrace.NewTracerProvider(sdktrace.WithBatcher(exporter))
	otel.SetTracerProvider(traces)
	otel.SetMeterProvider(sdkmetric.NewMeterProvider(sdkmetric.WithReader(reader)))
	otel.SetTextMapPropagator(propagation.TraceContext{})

	cfg := parley.Config{Name: "shop", Bind: "127.0.0.1:0", Handler: mux}
	otelparley.Instrument(&cfg, otelparley.WithTopics("orders.*")) // the topics that this node sends to
	node, err := parley.Start(cfg)
	if err != nil {
		log.Fatal(err)
	}
	defer node.Close()
	if err := node.Join(ctx); err != nil {
		log.Fatal(err)
	}

	if _, err := parley.Ask[string](ctx, node, "shop", "orders.7", struct{}{}); err != nil {
		log.Fatal(err)
	}
	if err := traces.ForceFlush(ctx); err != nil {
		log.Fatal(err)
	}
	for _, span := range exporter.GetSpans() {
		fmt.Println(span.SpanKind, span.Name)
	}
	// Output:
	// server orders.*
	// client orders.*
}
