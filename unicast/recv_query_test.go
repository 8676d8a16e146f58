package unicast_test

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/messaging/queries"
	"github.com/parley-mesh/parley/unicast"
)

func TestQueryHandlerOutlivesItsCaller(t *testing.T) {
	simulated(t, func(t *testing.T) {
		w := newWorld()
		stopped := make(chan error, 3)
		handler := unicast.Limit(1, on(func(ctx context.Context, _ unicast.Message) ([]byte, error) {
			<-ctx.Done()
			stopped <- context.Cause(ctx)
			return nil, ctx.Err()
		}))
		a, b := w.listen(t, "a", nil, unicast.Config{}), w.listen(t, "b", handler, unicast.Config{HandleTimeout: time.Minute})
		query := func() error {
			_, headers := queries.NewID(codec.Headers{})
			ctx, cancel := context.WithTimeout(codec.WithHeaders(t.Context(), headers), time.Second)
			defer cancel()
			_, err := a.Request(ctx, "b", "t", nil)
			return err
		}

		start := time.Now()
		wantFailure(t, query(), unicast.Unknown)
		wantFailure(t, query(), unicast.NotDelivered, unicast.ErrBusy) // it waits for the slot only as long as its caller
		<-stopped
		if took := time.Since(start).Round(time.Second); took != time.Minute {
			t.Errorf("the handler ran for %v, want its own timeout of 1m", took)
		}

		wantFailure(t, query(), unicast.Unknown)
		_ = b.Close()
		if cause := <-stopped; !errors.Is(cause, unicast.ErrClosed) || len(stopped) > 0 {
			t.Errorf("after Close: got %v and %d more handlers, want ErrClosed and none", cause, len(stopped))
		}
	})
}
