package parley_test

import (
	"context"
	"errors"
	"io"
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/parleytest"
	"github.com/parley-mesh/parley/unicast"
)

// blockedHandler blocks each line until resume is closed. A blocked writer would hold the lock of a slog.TextHandler,
// which stops simulated time.
type blockedHandler struct{ resume chan struct{} }

func (blockedHandler) Enabled(context.Context, slog.Level) bool { return true }
func (h blockedHandler) WithAttrs([]slog.Attr) slog.Handler     { return h }
func (h blockedHandler) WithGroup(string) slog.Handler          { return h }

func (h blockedHandler) Handle(context.Context, slog.Record) error {
	<-h.resume
	return nil
}

func TestBlockedLoggerBlocksNoNode(t *testing.T) {
	simulate(t, func(t *testing.T, c *parleytest.Cluster) {
		blocked := blockedHandler{make(chan struct{})}
		defer close(blocked.resume)
		mux := unicast.NewMux()
		must(t, mux.Route("*", unicast.HandlerFunc(func(context.Context, unicast.Message) ([]byte, error) { panic(io.EOF) })))
		a := c.Start(parley.Config{Name: "a", Logger: slog.New(blocked)})
		b := c.Start(parley.Config{Name: "b", Logger: slog.New(blocked), Handler: mux})
		ctx, cancel := context.WithTimeout(t.Context(), 3*time.Second)
		defer cancel()
		if err := a.Mail.Send(ctx, "b", "t", nil); errors.Is(err, context.DeadlineExceeded) || err == nil || !strings.Contains(err.Error(), "panic") {
			t.Errorf("got %v, want the handler's panic, which its node logs", err)
		}
		must(t, b.Shutdown(ctx))
		must(t, a.Close())
		must(t, ctx.Err())
	})
}
