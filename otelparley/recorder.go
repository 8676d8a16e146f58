package otelparley

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/codes"
	"go.opentelemetry.io/otel/metric"
	semconv "go.opentelemetry.io/otel/semconv/v1.45.0"
	"go.opentelemetry.io/otel/trace"

	"github.com/parley-mesh/parley"
)

const (
	peerKey    = "parley.peer"
	other      = "_OTHER"
	maxMethods = 256 // for programs that add a route or a subscription for each ID
)

// A recorder creates the spans and measurements of one side, client or server.
type recorder struct {
	tracer   trace.Tracer
	kind     trace.SpanKind
	duration metric.Float64Histogram

	mu      sync.Mutex
	methods map[methodKey]*method
}

type methodKey struct{ op, pattern string }

// A method caches what the calls with one operation and pattern have in common.
type method struct {
	name      string
	spanName  string
	attrs     []attribute.KeyValue
	onStart   []trace.SpanStartOption
	onSuccess []metric.RecordOption
}

func newRecorder(tracer trace.Tracer, kind trace.SpanKind, duration metric.Float64Histogram) *recorder {
	return &recorder{tracer: tracer, kind: kind, duration: duration, methods: make(map[methodKey]*method)}
}

func (r *recorder) method(key methodKey) *method {
	r.mu.Lock()
	defer r.mu.Unlock()
	spanName := key.pattern
	if key.pattern == "" || len(r.methods) >= maxMethods && r.methods[key] == nil {
		key.pattern, spanName = other, "parley"
	}
	m := r.methods[key]
	if m == nil {
		m = &method{name: key.pattern, spanName: spanName, attrs: []attribute.KeyValue{
			semconv.RPCSystemNameKey.String("parley"), semconv.RPCMethod(key.pattern), attribute.String("parley.operation", key.op),
		}}
		m.onStart = []trace.SpanStartOption{trace.WithSpanKind(r.kind), trace.WithAttributes(m.attrs...)}
		m.onSuccess = m.recordOptions(semconv.RPCStatusCode(statusOK))
		r.methods[key] = m
	}
	return m
}

func (m *method) recordOptions(result ...attribute.KeyValue) []metric.RecordOption {
	return []metric.RecordOption{metric.WithAttributes(slices.Concat(m.attrs, result)...)}
}

// A measurement is a call in progress.
type measurement struct {
	ctx      context.Context // links exemplars to the span
	span     trace.Span
	method   *method
	duration metric.Float64Histogram
	started  time.Time
}

func (r *recorder) start(ctx context.Context, op, pattern, topic string) (context.Context, measurement) {
	method := r.method(methodKey{op, pattern})
	ctx, span := r.tracer.Start(ctx, method.spanName, method.onStart...)
	m := measurement{ctx, span, method, r.duration, time.Now()}
	m.annotate("parley.topic", topic)
	if topic != method.name {
		m.annotate(semconv.RPCMethodOriginalKey, topic)
	}
	return ctx, m
}

func (m measurement) annotate(key attribute.Key, value string) {
	if value != "" && m.span.IsRecording() {
		m.span.SetAttributes(key.String(value))
	}
}

func (m measurement) end(status string, err error) {
	opts := m.method.onSuccess
	m.annotate(semconv.RPCStatusCodeKey, status)
	if err != nil {
		cause := errorType(err)
		opts = m.method.recordOptions(semconv.RPCStatusCode(status), semconv.ErrorTypeKey.String(cause))
		m.annotate(semconv.ErrorTypeKey, cause)
		if f, _ := errors.AsType[*parley.Failure](err); f != nil {
			m.annotate("parley.failure.code", f.Code)
		}
		text := strings.SplitAfter(fmt.Sprint(err), parley.CodeBadRequest)[0] // a decoding error can quote the body
		m.span.SetStatus(codes.Error, strings.ToValidUTF8(text, "\uFFFD"))
	}
	m.duration.Record(m.ctx, time.Since(m.started).Seconds(), opts...)
	m.span.End()
}
