package otelparley

import (
	"context"

	"go.opentelemetry.io/otel/propagation"
	semconv "go.opentelemetry.io/otel/semconv/v1.45.0"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/protocol"
)

type client struct {
	*recorder
	propagator propagation.TextMapPropagator
	topics     *parley.Mux
	outer      parley.Interceptor // runs first, because it may return something other than the call's result
}

func (c *client) intercept(ctx context.Context, call *parley.Call, next func(context.Context) error) error {
	if c.outer == nil {
		return c.record(ctx, call, next)
	}
	return c.outer(ctx, call, func(ctx context.Context) error { return c.record(ctx, call, next) })
}

func (c *client) record(ctx context.Context, call *parley.Call, next func(context.Context) error) error {
	ctx, m := c.start(ctx, call.Op, patternOf(c.topics, call.Topic, false), call.Topic)
	rejected := friend.Of(&call.Headers).Rejected
	c.propagator.Inject(ctx, &call.Headers)
	friend.Of(&call.Headers).Rejected = rejected // a field that does not fit must not fail the call
	err := next(ctx)

	report := *friend.Of(call)
	m.annotate(semconv.ServerAddressKey, call.To)
	if !protocol.IsGroup(call.To) {
		m.annotate(peerKey, call.To)
	} else if report != nil {
		m.annotate(peerKey, report.Node)
	}
	if report != nil && report.OnEnd != nil {
		report.OnEnd(func(err error) { m.end(callOutcome(err, statusUnknown), err) })
	} else {
		m.end(callOutcome(err, statusNotDelivered), err)
	}
	return err
}
