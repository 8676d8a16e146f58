//go:build unix

package client_test

import (
	"context"
	"errors"
	"runtime"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/parley-mesh/parley/client"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/test/tools/harness"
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
			t.Errorf("%s: got %v, want context.DeadlineExceeded", name, err)
		}
	}
	check(inBackground(t, c.Close)())
}

// The flow-control window does not limit replies. To bound memory use, a reply that cannot be sent must keep its
// handler's slot instead of being copied into a buffer.
func TestLargeRepliesWaitForAFrozenAgent(t *testing.T) {
	const handlers = 200
	n := newNode(t, harness.NewMachine(t), "a").start() // not parallel, because the test measures the allocations of the whole process
	c, g, reply := n.client(), newGate(), make([]byte, 1<<20)
	var returned atomic.Int32
	must(c.Listen(t.Context(), "t", func(ctx context.Context, m client.Message) ([]byte, error) {
		defer returned.Add(1)
		return reply, g.receive(ctx, m)
	}, client.Slots(handlers)))
	var requests sync.WaitGroup
	for range handlers {
		requests.Go(func() {
			if got, err := c.Request(t.Context(), "a", "t", nil); len(got) != len(reply) {
				t.Errorf("got %d bytes, %v; want the whole reply", len(got), err)
			}
		})
	}
	testwait.For(t, "all handlers run", func() bool { return len(g.entered) == handlers })

	var before, after runtime.MemStats
	n.Signal(syscall.SIGSTOP)
	must(syscall.Wait4(n.PID(), new(syscall.WaitStatus), syscall.WUNTRACED, nil))
	runtime.ReadMemStats(&before)
	close(g.opened)
	testwait.For(t, "all handlers return", func() bool { return returned.Load() == handlers })
	short, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond) // gives a faulty client time to copy the replies
	defer cancel()
	_, _ = c.Members(short)
	runtime.ReadMemStats(&after)
	n.Signal(syscall.SIGCONT)
	requests.Wait()
	if allocated := (after.TotalAlloc - before.TotalAlloc) >> 20; allocated > handlers/4 {
		t.Errorf("the client allocated %d MiB for %d replies that it could not send", allocated, handlers)
	}
}

func TestPublishAsyncWithAFrozenAgent(t *testing.T) {
	n, _ := startNode(t)
	c := n.clientWith(client.Config{Socket: n.socket(), Timeout: time.Second})
	connecting, cancel := context.WithTimeout(t.Context(), testwait.Limit)
	defer cancel()
	must(c.Members(connecting))
	n.Signal(syscall.SIGSTOP)
	must(syscall.Wait4(n.PID(), new(syscall.WaitStatus), syscall.WUNTRACED, nil))

	// The client's buffer is bounded, and its wait is too, although the context has no deadline.
	body := make([]byte, 1<<20)
	check(c.PublishAsync(t.Context(), "t", body))
	check(c.PublishAsync(t.Context(), "t", body))
	wantError(t, c.PublishAsync(t.Context(), "t", body), client.ErrNotDelivered, client.ErrNoAgent)

	n.kill()
	err := c.Flush(t.Context())
	wantError(t, err, client.ErrUnknownOutcome, client.ErrNoAgent)
	if !strings.Contains(err.Error(), "2 messages") {
		t.Errorf("got %q, want a count of 2", err)
	}
	n.start()
	check(c.PublishAsync(connecting, "t", body))
	check(c.Flush(connecting))
}
