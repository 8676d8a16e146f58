// Package otelparley adds OpenTelemetry traces and metrics to a Parley node. Call [Instrument] just before Start.
//
// All operations follow the semantic conventions for RPC. Each call has a client span, and each run of a handler has
// a server span that is its child, except after a best-effort broadcast, which has no headers. A client span lasts until
// the call returns or the stream finishes. The histograms rpc.client.call.duration and rpc.server.call.duration measure
// the same intervals, and their counts give the call and error rates. Node.Dial and Node.Listen are not recorded.
// Neither is a caller's failure to encode its request or to decode the reply, which happens outside the call.
//
// Spans and metrics have these attributes:
//
//   - rpc.system.name is "parley".
//   - rpc.method is the pattern from [WithTopics] on a client, and that of the route or subscription on a server ("*"
//     without a Mux). It is also the span name. If no pattern matches, or a side of the node already reports 256
//     combinations of pattern and operation, it is _OTHER and the span name is "parley".
//   - parley.operation is the Op of the [parley.Call]. Servers report gossip as broadcast.
//   - rpc.status_code is the outcome: OK, NOT_DELIVERED, UNKNOWN, HANDLER_FAILED or, for a broadcast or publish that
//     some receivers may not have handled, INCOMPLETE.
//   - error.type is panic, failure (a [parley.Failure]), no_listener, busy, not_now, forbidden, no_receiver (an
//     unknown node, an empty group or no subscribers), node_down, timeout, canceled or _OTHER.
//
// Only spans have parley.topic (also as rpc.method_original if it differs from rpc.method), server.address (the node or
// group that a client addressed), parley.peer (the other node) and parley.failure.code. The span of a failed call has the
// status Error and the text of the error. Bodies and header values are not recorded.
package otelparley

import (
	"cmp"
	"errors"
	"fmt"
	"reflect"

	"go.opentelemetry.io/otel"
	"go.opentelemetry.io/otel/metric"
	"go.opentelemetry.io/otel/propagation"
	semconv "go.opentelemetry.io/otel/semconv/v1.45.0"
	"go.opentelemetry.io/otel/semconv/v1.45.0/rpcconv"
	"go.opentelemetry.io/otel/trace"

	"github.com/parley-mesh/parley"
)

const scopeName = "github.com/parley-mesh/parley/otelparley"

// Instrument changes cfg so that its node records spans and metrics. Call it after setting the handlers and Intercept.
// It does not modify a Mux, whose middleware runs inside the server span. An existing Intercept runs outside the client
// span, so a call that it rejects is not recorded. Errors, such as a second call for one Config, go to [otel.Handle].
func Instrument(cfg *parley.Config, opts ...Option) {
	// All values of one method have the same code pointer.
	if reflect.ValueOf(cfg.Intercept).Pointer() == reflect.ValueOf(new(client).intercept).Pointer() {
		otel.Handle(errors.New("otelparley: the Config is already instrumented; call Instrument only once"))
		return
	}
	o := options{otel.GetTracerProvider(), otel.GetMeterProvider(), otel.GetTextMapPropagator(), parley.NewMux()}
	if len(o.propagator.Fields()) == 0 { // not set, or not yet
		o.propagator = propagation.NewCompositeTextMapPropagator(propagation.TraceContext{}, o.propagator)
	}
	for _, opt := range opts {
		opt(&o)
	}
	tracer := o.tracers.Tracer(scopeName, trace.WithSchemaURL(semconv.SchemaURL))
	meter := o.meters.Meter(scopeName, metric.WithSchemaURL(semconv.SchemaURL))
	clientDuration, clientErr := rpcconv.NewClientCallDuration(meter)
	serverDuration, serverErr := rpcconv.NewServerCallDuration(meter)
	if err := errors.Join(clientErr, serverErr); err != nil {
		otel.Handle(err)
	}
	c := &client{newRecorder(tracer, trace.SpanKindClient, clientDuration.Inst()), o.propagator, o.topics, cfg.Intercept}
	cfg.Intercept = c.intercept
	s := &server{newRecorder(tracer, trace.SpanKindServer, serverDuration.Inst()), o.propagator}
	s.wrapHandlers(cfg)
}

// Option configures [Instrument]. A nil provider or propagator selects the default.
type Option func(*options)

type options struct {
	tracers    trace.TracerProvider
	meters     metric.MeterProvider
	propagator propagation.TextMapPropagator
	topics     *parley.Mux // only matches patterns
}

// WithTracerProvider sets the provider of spans. The default is the global one.
func WithTracerProvider(p trace.TracerProvider) Option {
	return func(o *options) { o.tracers = cmp.Or(p, o.tracers) }
}

// WithMeterProvider sets the provider of metrics. The default is the global one.
func WithMeterProvider(p metric.MeterProvider) Option {
	return func(o *options) { o.meters = cmp.Or(p, o.meters) }
}

// WithPropagators sets how headers carry the trace context. The default is the global propagator, plus W3C Trace
// Context if that has not been set. A field that exceeds the limits of [parley.Headers] is omitted.
func WithPropagators(p propagation.TextMapPropagator) Option {
	return func(o *options) { o.propagator = cmp.Or(p, o.propagator) }
}

// WithTopics lists the topics that the node sends to, as patterns of a [parley.Mux] such as "orders.*". Client spans
// and metrics report other topics as _OTHER, because they may contain IDs.
func WithTopics(patterns ...string) Option {
	return func(o *options) {
		for _, pattern := range patterns {
			if err := o.topics.Route(pattern, parley.HandlerFunc(nil)); err != nil {
				otel.Handle(fmt.Errorf("otelparley: WithTopics: %w", err))
			}
		}
	}
}
