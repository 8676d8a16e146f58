package wiring

import "context"

type queryKey struct{}

func WithQuery(ctx context.Context) context.Context { return context.WithValue(ctx, queryKey{}, true) }

// IsQuery reports whether WithQuery has marked ctx. The caller of a query treats the handler's return as the
// completion of the work, so a handler that delegates the work must wait for it, even after ctx is done.
func IsQuery(ctx context.Context) bool { return ctx.Value(queryKey{}) != nil }
