package wiring

import "context"

type queryKey struct{}

// WithQuery marks ctx as the context of a query's handler, which outlives the context of its caller.
func WithQuery(ctx, caller context.Context) context.Context {
	return context.WithValue(ctx, queryKey{}, caller)
}

// CallerOf returns the context that is done when the caller of a handler gives up, which is ctx itself unless the call
// is a query. A wait for a slot must end with that context. Work that has started for a query continues, and a handler
// that delegates the work must wait for it, because the caller treats the handler's return as its completion.
func CallerOf(ctx context.Context) (caller context.Context, isQuery bool) {
	if caller, ok := ctx.Value(queryKey{}).(context.Context); ok {
		return caller, true
	}
	return ctx, false
}
