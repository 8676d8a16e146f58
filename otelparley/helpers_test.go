package otelparley_test

import (
	"context"
	"log/slog"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/codes"
	sdkmetric "go.opentelemetry.io/otel/sdk/metric"
	"go.opentelemetry.io/otel/sdk/metric/metricdata"
	sdktrace "go.opentelemetry.io/otel/sdk/trace"
	"go.opentelemetry.io/otel/sdk/trace/tracetest"
	"go.opentelemetry.io/otel/trace"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/otelparley"
	"github.com/parley-mesh/parley/parleytest"
)

// A world is a simulated cluster whose nodes report to one SDK.
type world struct {
	*parleytest.Cluster
	t      *testing.T
	spans  *tracetest.SpanRecorder
	reader *sdkmetric.ManualReader
	opts   []otelparley.Option
}

func inWorld(t *testing.T, f func(t *testing.T, w *world)) {
	synctest.Test(t, func(t *testing.T) {
		w := &world{Cluster: parleytest.New(t), t: t, spans: tracetest.NewSpanRecorder(), reader: sdkmetric.NewManualReader()}
		w.opts = []otelparley.Option{
			otelparley.WithTracerProvider(sdktrace.NewTracerProvider(sdktrace.WithSpanProcessor(w.spans))),
			otelparley.WithMeterProvider(sdkmetric.NewMeterProvider(sdkmetric.WithReader(w.reader))),
			otelparley.WithTopics("orders.*"),
		}
		f(t, w)
	})
}

func (w *world) start(cfg parley.Config, opts ...otelparley.Option) *parley.Node {
	cfg.Logger = slog.New(slog.DiscardHandler)
	otelparley.Instrument(&cfg, slices.Concat(w.opts, opts)...)
	return w.join(w.Config(cfg))
}

func (w *world) join(cfg parley.Config) *parley.Node {
	node, err := parley.Start(cfg)
	must(w.t, err)
	must(w.t, node.Join(w.t.Context()))
	w.Converge()
	return node
}

// pair starts "billing", which handles orders.* in every way by calling handle, and returns "shop".
func (w *world) pair(handle func(context.Context) error) *parley.Node {
	mux := parley.NewMux()
	parley.Receive(mux, "orders.*", func(ctx context.Context, _ parley.Message, _ int) error { return handle(ctx) })
	must(w.t, mux.RouteStream("orders.*", parley.StreamHandlerFunc(func(ctx context.Context, _ *parley.Stream) error { return handle(ctx) })))
	billing := w.start(parley.Config{Name: "billing", Handler: mux})
	must(w.t, billing.Enter("workers"))
	subscriber := func(ctx context.Context, _ parley.Published, _ int) error { return handle(ctx) }
	_, err := parley.Subscribe(billing, "orders.*", subscriber)
	must(w.t, err)
	_, err = parley.Subscribe(billing, "jobs.*", subscriber, parley.InGroup("queue"))
	must(w.t, err)
	return w.start(parley.Config{Name: "shop", Handler: parley.NewMux(), DataDir: w.t.TempDir()})
}

// ended returns the finished spans, after enough simulated time for messages in flight to be handled.
func (w *world) ended() []sdktrace.ReadOnlySpan {
	synctest.Sleep(5 * time.Second)
	return w.spans.Ended()
}

// expect compares the distinct summaries of all spans with want, and checks that the metrics agree with the spans.
func (w *world) expect(want ...string) {
	w.t.Helper()
	var got []string
	counts := make(map[string]uint64)
	for _, span := range w.ended() {
		attrs := attribute.NewSet(span.Attributes()...)
		if failed := attrs.HasValue("error.type"); failed != (span.Status().Code == codes.Error) {
			w.t.Errorf("span %q has the status %v and the attributes %v", span.Name(), span.Status(), span.Attributes())
		}
		series := summary(span.SpanKind().String(), attrs)
		counts[series]++
		got = append(got, strings.TrimSpace(series+" "+attr(span, "parley.peer")))
	}
	slices.Sort(got)
	slices.Sort(want)
	if got = slices.Compact(got); !slices.Equal(got, want) {
		w.t.Errorf("spans:\n got %q\nwant %q", got, want)
	}
	for kind, histogram := range w.histograms() {
		for _, point := range histogram.DataPoints {
			counts[summary(kind, point.Attributes)] -= point.Count
			if extra, _ := point.Attributes.Filter(attribute.NewDenyKeysFilter(summaryKeys...)); extra.Encoded(attribute.DefaultEncoder()) != "rpc.system.name=parley" {
				w.t.Errorf("a metric has the further attributes %v", extra.ToSlice())
			}
		}
	}
	for series, n := range counts {
		if n != 0 {
			w.t.Errorf("%s: spans and measurements differ by %d", series, int64(n))
		}
	}
}

var summaryKeys = []attribute.Key{"parley.operation", "rpc.method", "rpc.status_code", "error.type"}

func summary(kind string, attrs attribute.Set) string {
	for _, key := range summaryKeys {
		if v, ok := attrs.Value(key); ok {
			kind += " " + v.AsString()
		}
	}
	return kind
}

// histograms returns the durations by span kind.
func (w *world) histograms() map[string]metricdata.Histogram[float64] {
	var data metricdata.ResourceMetrics
	must(w.t, w.reader.Collect(w.t.Context(), &data))
	kinds := map[string]string{"rpc.client.call.duration s": "client", "rpc.server.call.duration s": "server"}
	all := make(map[string]metricdata.Histogram[float64])
	for _, scope := range data.ScopeMetrics {
		for _, m := range scope.Metrics {
			all[kinds[m.Name+" "+m.Unit]] = m.Data.(metricdata.Histogram[float64])
		}
	}
	return all
}

// both returns the only client span and the only server span.
func (w *world) both() (client, server sdktrace.ReadOnlySpan) {
	w.t.Helper()
	spans := w.ended()
	if len(spans) != 2 || spans[0].SpanKind() == spans[1].SpanKind() {
		w.t.Fatalf("got %d spans, want one of each kind", len(spans))
	}
	if spans[0].SpanKind() == trace.SpanKindClient {
		return spans[0], spans[1]
	}
	return spans[1], spans[0]
}

func isChild(child, parent sdktrace.ReadOnlySpan) bool {
	return child.Parent().Equal(parent.SpanContext().WithRemote(child.Parent().IsRemote()))
}

func attr(span sdktrace.ReadOnlySpan, key attribute.Key) string {
	attrs := attribute.NewSet(span.Attributes()...)
	v, _ := attrs.Value(key)
	return v.AsString()
}

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func errOf[T any](_ T, err error) error { return err }

func succeed(context.Context) error { return nil }
