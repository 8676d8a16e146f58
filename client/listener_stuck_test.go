package client_test

import (
	"context"
	"strings"
	"testing"
	"time"

	"github.com/parley-mesh/parley/client"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
)

// ignoreCancel is a handler that blocks until the gate is opened, even if its context is canceled.
func (g *gate) ignoreCancel(ctx context.Context, m client.Message) ([]byte, error) {
	return g.handle(context.WithoutCancel(ctx), m)
}

func TestStuckListenerStops(t *testing.T) {
	testwait.Heavy(t)
	n, c := startNode(t)
	g := newGate()
	defer close(g.opened)
	l := must(c.Listen(t.Context(), "t", g.ignoreCancel, client.HandlerTimeout(100*time.Millisecond)))
	done := l.Done()
	must(c.Put(t.Context(), "a", "t", nil))
	testwait.Receive(t, "the listener stops", done)
	wantError(t, l.Err(), context.DeadlineExceeded)
	_ = inBackground(t, c.Close)()
	if log := n.log.String(); !strings.Contains(log, "handler timed out") {
		t.Errorf("the log does not report the timeout:\n%s", log)
	}
}
