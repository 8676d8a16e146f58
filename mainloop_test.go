package parley_test

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/parleytest"
)

// runInBackground calls Run in a goroutine, and returns once ready has been called.
func runInBackground(ctx context.Context, n *parley.Node, ready func(context.Context) error) <-chan error {
	begun, result := make(chan struct{}), make(chan error, 1)
	go func() {
		result <- n.Run(ctx, func(ctx context.Context) error {
			close(begun)
			return ready(ctx)
		})
	}()
	<-begun
	return result
}

func TestNodeWorksUntilMainLoopReturns(t *testing.T) {
	for _, way := range []string{"context", "Shutdown", "Shutdown with the function's context", "parleytest.Stop"} {
		t.Run(way, func(t *testing.T) {
			simulate(t, func(t *testing.T, c *parleytest.Cluster) {
				a := c.Start(parley.Config{Name: "a"})
				b := c.Start(parley.Config{Name: "b"})
				ctx, cancel := context.WithCancel(t.Context())
				defer cancel()
				lent := make(chan context.Context, 1)
				result := runInBackground(ctx, b, func(ctx context.Context) error {
					lent <- context.WithoutCancel(ctx)
					<-ctx.Done()
					time.Sleep(3 * time.Second)
					_, out := b.Mail.Ping(t.Context(), "a")
					_, in := a.Mail.Ping(t.Context(), "b")
					return errors.Join(out, in)
				})
				switch way {
				case "context":
					cancel()
				case "Shutdown":
					must(t, b.Shutdown(t.Context()))
				case "Shutdown with the function's context":
					must(t, b.Shutdown(<-lent))
				case "parleytest.Stop":
					c.Stop("b")
				}
				must(t, <-result)
				if got := status(a, "b"); got != cluster.Left {
					t.Errorf("b is %s, want left", got)
				}
			})
		})
	}
}

func TestMainLoopMayCallShutdown(t *testing.T) {
	afterwards := errors.New("returned after the shutdown")
	for name, shutdown := range map[string]func(ctx context.Context, n *parley.Node, signal func()) error{
		"with its context":   func(ctx context.Context, n *parley.Node, _ func()) error { return n.Shutdown(ctx) },
		"with a new context": func(_ context.Context, n *parley.Node, _ func()) error { return n.Shutdown(context.Background()) },
		"after a signal": func(ctx context.Context, n *parley.Node, signal func()) error {
			signal()
			time.Sleep(100 * time.Millisecond)
			return n.Shutdown(ctx)
		},
	} {
		t.Run(name, func(t *testing.T) {
			simulate(t, func(t *testing.T, c *parleytest.Cluster) {
				a := c.Start(parley.Config{Name: "a"})
				b := c.Start(parley.Config{Name: "b", Grace: time.Hour})
				ctx, cancel := context.WithCancel(t.Context())
				defer cancel()
				start := time.Now()
				err := b.Run(ctx, func(ctx context.Context) error {
					if err := shutdown(ctx, b, cancel); err != nil {
						return err
					}
					time.Sleep(time.Second)
					return afterwards
				})
				if err == nil || err.Error() != afterwards.Error() || time.Since(start) > time.Minute || status(a, "b") != cluster.Left {
					t.Errorf("after %v: got %v and b is %s, want the function's error within a minute and b left", time.Since(start), err, status(a, "b"))
				}
			})
		})
	}
}

func TestShutdownTimesOutOnAStuckMainLoop(t *testing.T) {
	for timeout, want := range map[time.Duration]string{0: "within 8s", time.Minute: "within 58.5s"} {
		simulate(t, func(t *testing.T, c *parleytest.Cluster) {
			a := c.Start(parley.Config{Name: "a"})
			b := c.Start(parley.Config{Name: "b"})
			result := runInBackground(t.Context(), b, func(context.Context) error {
				<-t.Context().Done()
				return nil
			})
			ctx := t.Context()
			if timeout > 0 {
				var cancel context.CancelFunc
				ctx, cancel = context.WithTimeout(ctx, timeout)
				defer cancel()
			}
			for _, err := range []error{b.Shutdown(ctx), <-result} {
				if err == nil || strings.Count(err.Error(), want) != 1 {
					t.Errorf("got %v, want %q once", err, want)
				}
			}
			if got := status(a, "b"); got != cluster.Left {
				t.Errorf("b is %s, want left", got)
			}
		})
	}
}
