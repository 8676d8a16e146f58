package main

import (
	"context"
	"errors"
	"math/rand/v2"
	"strconv"
	"time"
)

// A production call has a deadline and goes to a group. An interceptor adds a trace header, and middleware
// passes that header to the handler in its context.
const (
	productionTimeout = 5 * time.Second
	productionGroup   = "providers"
	traceHeader       = "traceparent"
)

var errNoTrace = errors.New("the request has no trace header")

type traceKey struct{}

// newTraceparent returns a W3C trace header. Each is different, so caching cannot help.
func newTraceparent() string {
	const sixteenDigits = 1 << 63
	return "00-4bf92f3577b34da6a3ce929d0e0e4736-" + strconv.FormatUint(rand.Uint64()|sixteenDigits, 16) + "-01"
}

// withTrace is the work of every peer's middleware. Its error shows that a header was lost.
func withTrace(ctx context.Context, traceparent string) (context.Context, error) {
	if traceparent == "" {
		return nil, errNoTrace
	}
	return context.WithValue(ctx, traceKey{}, traceparent), nil
}

// callContext returns the context for one call. Only a production call has a deadline.
func (k kind) callContext() (context.Context, context.CancelFunc) {
	if k.isProduction() {
		return context.WithTimeout(context.Background(), productionTimeout)
	}
	return context.Background(), func() {}
}
