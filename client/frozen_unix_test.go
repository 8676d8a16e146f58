//go:build unix

package client_test

import (
	"context"
	"errors"
	"syscall"
	"testing"
	"time"

	"github.com/parley-mesh/parley/client"
)

func TestCallsReturnWhileTheAgentIsFrozen(t *testing.T) {
	n, c := startNode(t)
	g := newGate()
	l := must(c.Listen(t.Context(), "t", g.handle))
	id := must(c.Put(t.Context(), "away", "t", nil))
	n.Signal(syscall.SIGSTOP)
	var status syscall.WaitStatus
	must(syscall.Wait4(n.PID(), &status, syscall.WUNTRACED, nil)) // the signal takes effect asynchronously

	second := func(_ any, err error) error { return err }
	for name, call := range map[string]func(context.Context) error{
		"Send":     func(ctx context.Context) error { return c.Send(ctx, "a", "t", nil) },
		"Members":  func(ctx context.Context) error { return second(c.Members(ctx)) },
		"WaitJob":  func(ctx context.Context) error { return second(c.WaitJob(ctx, id)) },
		"Listen":   func(ctx context.Context) error { return second(c.Listen(ctx, "t", echo)) },
		"Set":      func(ctx context.Context) error { return client.NewMap[int](c, "flags").Set(ctx, "k", 1) },
		"Shutdown": l.Shutdown,
	} {
		ctx, cancel := context.WithTimeout(t.Context(), 20*time.Millisecond)
		err := inBackground(t, func() error { return call(ctx) })()
		cancel()
		if !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("%s: %v", name, err)
		}
	}
	check(inBackground(t, c.Close)())
}
