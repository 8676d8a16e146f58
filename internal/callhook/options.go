package callhook

import (
	"context"
	"time"
)

// Options stand for the options TTL, Key and Idempotent of package unicast. The zero value has none.
type Options struct {
	TTL        time.Duration
	Key        string
	Idempotent bool
}

type optionsKey struct{}

// WithOptions returns a context for unicast.Messenger.Start, which has no parameter for options.
func WithOptions(ctx context.Context, o Options) context.Context {
	return context.WithValue(ctx, optionsKey{}, o)
}

// OptionsFrom returns the options that WithOptions put into ctx.
func OptionsFrom(ctx context.Context) Options {
	o, _ := ctx.Value(optionsKey{}).(Options)
	return o
}
