package parley_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/wiring"
	"github.com/parley-mesh/parley/outbox"
	"github.com/parley-mesh/parley/parleytest"
	"github.com/parley-mesh/parley/pubsub"
	"github.com/parley-mesh/parley/unicast"
)

func TestRunLeavesTheClusterWhenItEnds(t *testing.T) {
	broken := errors.New("no database")
	for name, tt := range map[string]struct {
		ready func(ctx context.Context, n *parley.Node) error
		want  error
	}{
		"with its context": {func(context.Context, *parley.Node) error { return nil }, nil},
		"by an error":      {func(context.Context, *parley.Node) error { return broken }, broken},
		"after its main loop": {func(ctx context.Context, n *parley.Node) error {
			<-ctx.Done()
			time.Sleep(time.Second)
			if _, err := n.Mail.Ping(context.WithoutCancel(ctx), "a"); err != nil {
				return err
			}
			return ctx.Err()
		}, nil},
		"by Shutdown": {func(ctx context.Context, n *parley.Node) error { return n.Shutdown(context.WithoutCancel(ctx)) }, nil},
	} {
		t.Run(name, func(t *testing.T) {
			simulate(t, func(t *testing.T, c *parleytest.Cluster) {
				a := c.Start(parley.Config{Name: "a"})
				b := open(t, c.Config(parley.Config{Name: "b"}))
				ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
				defer cancel()
				err := b.Run(ctx, func(ctx context.Context) error { return tt.ready(ctx, b) })
				if !errors.Is(err, tt.want) || status(a, "b") != cluster.Left {
					t.Errorf("got %v and b is %s, want %v and left", err, status(a, "b"), tt.want)
				}
				if early := ctx.Err() == nil; early != strings.HasPrefix(name, "by ") {
					t.Errorf("ended before its context: got %v, want the opposite", early)
				}
			})
		})
	}
}

func TestRunEndsWhenTheNameIsTaken(t *testing.T) {
	simulate(t, func(t *testing.T, c *parleytest.Cluster) {
		c.Start(parley.Config{Name: "a"})
		first := open(t, c.Config(parley.Config{Name: "b"}))
		time.Sleep(time.Second)
		clone := c.Config(parley.Config{Name: "clone"})
		clone.Name = "b"
		second := open(t, clone)
		if err := first.Join(t.Context()); err != nil {
			t.Fatal(err)
		}
		ready := func(context.Context) error { return errors.New("the second node became ready") }
		if err := second.Run(t.Context(), ready); !errors.Is(err, cluster.ErrNameTaken) {
			t.Error(err)
		}
	})
}

func TestRunReturnsWithinGrace(t *testing.T) {
	simulate(t, func(t *testing.T, c *parleytest.Cluster) {
		stuck := make(chan struct{})
		defer close(stuck)
		ctx, stop := context.WithCancel(t.Context())
		defer stop()
		a := c.Start(parley.Config{Name: "a"})
		b := open(t, c.Config(parley.Config{Name: "b", Handler: unicast.HandlerFunc(func(context.Context, unicast.Message) ([]byte, error) {
			stop()
			<-stuck
			return nil, nil
		})}))
		start := time.Now()
		err := b.Run(ctx, func(context.Context) error { return a.Mail.Send(t.Context(), "b", "t", nil) })
		if took := time.Since(start); took > 8500*time.Millisecond || !errors.Is(err, context.DeadlineExceeded) || !strings.Contains(err.Error(), "1 handler") {
			t.Errorf("after %v: got %v, want a deadline error for 1 handler within 8.5s", took, err)
		}
		if got := status(a, "b"); got != cluster.Left {
			t.Errorf("b is %s, want left", got)
		}
	})
}

// Calls pass from front through middle to back while middle restarts. Every running handler must still reach back and
// its own outbox.
func TestRestartsFailNoCall(t *testing.T) {
	simulate(t, func(t *testing.T, c *parleytest.Cluster) {
		front := c.Start(parley.Config{Name: "front", DataDir: t.TempDir()})
		c.Start(parley.Config{Name: "back"})
		dir := t.TempDir()
		var handled, sent atomic.Int64
		runMiddle := func() {
			var middle *parley.Node
			middle = open(t, c.Config(parley.Config{Name: "middle", DataDir: dir,
				Handler: unicast.HandlerFunc(func(ctx context.Context, m unicast.Message) ([]byte, error) {
					time.Sleep(700 * time.Millisecond)
					_, pinged := middle.Mail.Ping(ctx, "back")
					_, stored := middle.Outbox.Put(ctx, "archive", "t", nil, outbox.Options{})
					if err := errors.Join(pinged, stored); err != nil {
						t.Errorf("handler of %s: %v", m.Topic, err)
					}
					handled.Add(1)
					return nil, nil
				})}))
			ctx, cancel := context.WithTimeout(t.Context(), 3*time.Second)
			defer cancel()
			must(t, middle.Run(ctx, nil))
		}
		var callers sync.WaitGroup
		const calls = 10
		for _, call := range []func() error{
			func() error { return front.Mail.Send(t.Context(), "middle", "direct", nil) },
			func() error {
				_, err := front.Outbox.Put(t.Context(), "middle", "durable", nil, outbox.Options{})
				return errors.Join(err, front.Outbox.Flush(t.Context()))
			},
		} {
			callers.Go(func() {
				time.Sleep(time.Second)
				for range calls {
					if err := call(); err != nil {
						t.Error(err)
					}
					sent.Add(1)
				}
			})
		}
		for sent.Load() < 2*calls {
			runMiddle()
		}
		callers.Wait()
		if got := handled.Load(); got != 2*calls {
			t.Errorf("%d messages were handled %d times", 2*calls, got)
		}
	})
}

func TestShutdownMayTakeLongerThanGrace(t *testing.T) {
	simulate(t, func(t *testing.T, c *parleytest.Cluster) {
		var a *parley.Node
		var callers sync.WaitGroup
		defer callers.Wait()
		a = open(t, c.Config(parley.Config{Name: "a", Grace: time.Second,
			Handler: unicast.HandlerFunc(func(ctx context.Context, _ unicast.Message) ([]byte, error) {
				callers.Go(func() { _ = a.Shutdown(t.Context()) }) // Run returns its result
				time.Sleep(5 * time.Second)
				return nil, ctx.Err()
			})}))
		callers.Go(func() {
			time.Sleep(time.Second)
			if err := a.Mail.Send(t.Context(), "a", "t", nil); err != nil {
				t.Error(err)
			}
		})
		must(t, a.Run(t.Context(), nil))
	})
}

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

// stallingContext simulates a stalling machine: each call of Deadline takes a second.
type stallingContext struct{ context.Context }

func (c stallingContext) Deadline() (time.Time, bool) {
	time.Sleep(time.Second)
	return c.Context.Deadline()
}

func TestStalledShutdownReportsUnhandledMessages(t *testing.T) {
	simulate(t, func(t *testing.T, c *parleytest.Cluster) {
		n := open(t, c.Config(parley.Config{Name: "a"}))
		_, err := n.Topics.Subscribe("t", func(ctx context.Context, _ pubsub.Message) error {
			<-ctx.Done()
			return ctx.Err()
		})
		if err != nil {
			t.Fatal(err)
		}
		for range 5 {
			if _, err := n.Topics.Publish(t.Context(), "t", nil); err != nil {
				t.Fatal(err)
			}
		}

		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		err = friend.Of(n).Shutdown(stallingContext{ctx}, wiring.ShutdownHooks{Overtime: time.Minute})
		if !strings.Contains(fmt.Sprint(err), "5 published messages not handled") {
			t.Error(err)
		}
		time.Sleep(time.Minute) // let the steps that Shutdown abandoned finish
	})
}
