package client_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/parley-mesh/parley/client"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
)

func TestShutdownWaitsForSentCalls(t *testing.T) {
	n, c := startNode(t)
	ctx, g := t.Context(), newGate()
	must(n.client().Listen(ctx, "t", g.handle, client.Slots(2)))
	requested := inBackground(t, func() error { return c.Send(ctx, "a", "t", nil) })
	queried := inBackground(t, func() (err error) {
		for _, err = range c.RequestAll(ctx, client.AllNodes, "t", nil) {
		}
		return err
	})
	id := must(c.Put(ctx, "away", "t", nil))
	waited := inBackground(t, func() error {
		_, err := c.WaitJob(ctx, id)
		return err
	})
	testwait.For(t, "both handlers run", func() bool { return len(g.entered) == 2 })

	stopped := inBackground(t, func() error { return c.Shutdown(ctx) })
	wantError(t, waited(), client.ErrClosed)
	wantError(t, c.Send(ctx, "a", "t", nil), client.ErrNotDelivered, client.ErrClosed)
	close(g.opened)
	check(errors.Join(requested(), queried(), stopped()))
}

func TestShutdownThatTimesOutCountsItsCalls(t *testing.T) {
	n, c := startNode(t)
	g := newGate()
	must(n.client().Listen(t.Context(), "t", g.handle))
	sent := inBackground(t, func() error { return c.Send(t.Context(), "a", "t", nil) })
	testwait.Receive(t, "the handler runs", g.entered)
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Millisecond)
	defer cancel()
	if err := c.Shutdown(ctx); !errors.Is(err, context.DeadlineExceeded) || !strings.Contains(err.Error(), "1 call in flight") {
		t.Errorf("got %v, want a timeout that counts the call", err)
	}
	wantError(t, sent(), client.ErrUnknownOutcome, client.ErrClosed)
}

func TestSlowHandlerDelaysNoOtherCall(t *testing.T) {
	_, c := startNode(t)
	ctx, g := t.Context(), newGate()
	must(c.Listen(ctx, "slow", g.handle))
	must(c.Subscribe(ctx, "news", g.receive))
	must(c.Listen(ctx, "fast", echo))
	var blocked sync.WaitGroup
	for range 1500 { // more messages than the flow-control window allows
		must(c.Publish(ctx, "news", nil))
	}
	for range 40 { // more bytes than the flow-control window allows
		blocked.Go(func() {
			if err := c.Send(ctx, "a", "slow", make([]byte, 1<<20)); err != nil {
				t.Errorf("a call that waited for the window failed: %v", err)
			}
		})
	}
	testwait.For(t, "both slow handlers run", func() bool { return len(g.entered) == 2 })
	for range 100 {
		must(c.Request(ctx, "a", "fast", make([]byte, 100<<10)))
	}
	go func() {
		for range 1540 {
			<-g.entered
		}
	}()
	close(g.opened)
	blocked.Wait()
	check(c.Shutdown(ctx))
}

func TestPushThatWaitsForAListenerDelaysNoOther(t *testing.T) {
	_, c := startNode(t)
	ctx, g := t.Context(), newGate()
	close(g.opened)
	must(c.Listen(ctx, "present", g.handle))
	started := make(chan struct{})
	waiting := inBackground(t, func() error {
		close(started)
		return c.Push(ctx, "a", "absent", nil, client.Wait())
	})
	<-started
	for range 50 { // repeated, because the first push may be sent before the waiting one
		check(c.Push(ctx, "a", "present", nil))
	}
	must(c.Listen(ctx, "absent", g.handle))
	check(waiting())
}

// The handler's context expires at the same moment as the sender's. The sender must see a timeout, not a handler
// failure.
func TestSenderSeesItsOwnTimeout(t *testing.T) {
	_, c := startNode(t)
	must(c.Listen(t.Context(), "t", func(ctx context.Context, _ client.Message) ([]byte, error) {
		<-ctx.Done()
		return nil, ctx.Err()
	}, client.Slots(1024)))
	var calls sync.WaitGroup
	var failed atomic.Int32
	for range 700 {
		calls.Go(func() {
			ctx, cancel := context.WithTimeout(t.Context(), 500*time.Millisecond)
			defer cancel()
			if errors.Is(c.Send(ctx, "a", "t", nil), client.ErrHandlerFailed) {
				failed.Add(1)
			}
		})
	}
	calls.Wait()
	if failed.Load() > 0 {
		t.Errorf("%d timeouts were reported as failures of the handler", failed.Load())
	}
}

// Each handler calls the next one, so the outer calls must not exhaust the flow-control window that the nested calls
// need.
func TestHandlersCanCallHandlers(t *testing.T) {
	_, c := startNode(t)
	const stages = 4
	for stage := range stages {
		must(c.Listen(t.Context(), strconv.Itoa(stage), func(ctx context.Context, m client.Message) ([]byte, error) {
			return nil, c.Send(ctx, "a", strconv.Itoa(stage+1), m.Body)
		}, client.Slots(20)))
	}
	must(c.Listen(t.Context(), strconv.Itoa(stages), echo))
	var calls sync.WaitGroup
	for range 20 {
		calls.Go(func() {
			if err := c.Send(t.Context(), "a", "0", make([]byte, 1<<20)); err != nil {
				t.Error(err)
			}
		})
	}
	calls.Wait()
}

func TestHandlersOfManyBusyTopicsCanCallAnother(t *testing.T) {
	_, c := startNode(t)
	must(c.Listen(t.Context(), "inner", echo))
	proceed := make(chan struct{})
	var calls sync.WaitGroup
	for i := range 12 {
		topic, entered := strconv.Itoa(i), make(chan struct{})
		enter := sync.OnceFunc(func() { close(entered) })
		must(c.Listen(t.Context(), topic, func(ctx context.Context, _ client.Message) ([]byte, error) {
			enter()
			select {
			case <-proceed:
			case <-ctx.Done():
			}
			return nil, c.Send(ctx, "a", "inner", nil)
		}))
		for range 50 {
			calls.Go(func() {
				if err := c.Send(t.Context(), "a", topic, make([]byte, 64<<10)); err != nil {
					t.Error(err)
				}
			})
		}
		testwait.Receive(t, "a call for topic "+topic, entered)
	}
	close(proceed)
	calls.Wait()
}

func TestBurstOfCallsWaitsForTheWindow(t *testing.T) {
	_, c := startNode(t)
	must(c.Listen(t.Context(), "t", echo, client.Slots(64)))
	var calls sync.WaitGroup
	for i := range 5000 {
		calls.Go(func() {
			body := []byte(strconv.Itoa(i))
			if reply, err := c.Request(t.Context(), "a", "t", body); err != nil || !bytes.Equal(reply, body) {
				t.Errorf("got %q, %v; want %q", reply, err, body)
			}
		})
	}
	calls.Wait()
}

func TestMoreSubscriptionsThanOneSessionAllows(t *testing.T) {
	_, c := startNode(t)
	const subscriptions = 600
	var received atomic.Int32
	for i := range subscriptions {
		must(c.Subscribe(t.Context(), fmt.Sprint("t.", i%2), func(context.Context, client.Message) error {
			received.Add(1)
			return nil
		}))
	}
	must(c.Publish(t.Context(), "t.0", nil, client.Acked()))
	must(c.Publish(t.Context(), "t.1", nil, client.Acked()))
	if received.Load() != subscriptions {
		t.Errorf("%d of %d subscriptions received their message", received.Load(), subscriptions)
	}
	check(c.Shutdown(t.Context()))
}

// The keys are invalid UTF-8. Encoding them as JSON strings would turn them all into U+FFFD, and give them the same
// owner.
func TestBinaryOwnerKeysKeepTheirOwners(t *testing.T) {
	a, c := startNode(t)
	b := newNode(t, a.machine, "b", "--join", a.Addr).start()
	must(c.Listen(t.Context(), "t", echo, client.InGroup("@g")))
	must(b.client().Listen(t.Context(), "t", echo, client.InGroup("@g")))
	testwait.For(t, "both members own keys", func() bool {
		owners := make(map[string]bool)
		for i := range 64 {
			var owner string
			check(c.Send(t.Context(), "@g", "t", nil, client.Owner(string([]byte{0x80 + byte(i)})), client.ReportNode(&owner), client.Wait()))
			owners[owner] = true
		}
		return len(owners) == 2
	})
}

func TestHandlerContextHasTheEarlierDeadline(t *testing.T) {
	a, c := startNode(t)
	remote := newNode(t, a.machine, "b", "--join", a.Addr).start().client()
	timeLeft := func(ctx context.Context, _ client.Message) ([]byte, error) {
		deadline, _ := ctx.Deadline()
		return []byte(time.Until(deadline).Round(10 * time.Minute).String()), nil
	}
	must(c.Listen(t.Context(), "default", timeLeft))
	must(c.Listen(t.Context(), "short", timeLeft, client.HandlerTimeout(20*time.Minute)))

	ctx, cancel := context.WithTimeout(t.Context(), 40*time.Minute)
	defer cancel()
	for topic, want := range map[string]string{"default": "40m0s", "short": "20m0s"} {
		// The remote client sends twice, to cover both a new and an existing connection between the agents.
		for _, sender := range []*client.Client{c, remote, remote} {
			if got := string(must(sender.Request(ctx, "a", topic, nil, client.Wait()))); got != want {
				t.Errorf("the handler of a request on %s has a timeout of %s, want %s", topic, got, want)
			}
		}
	}
	if got := string(must(c.JobResult(ctx, must(c.Put(ctx, "a", "default", nil, client.KeepResult()))))); got != "1h0m0s" {
		t.Errorf("the handler of a job has a timeout of %s, want the default of 1h", got)
	}
}

func TestGracefulRestartFailsNoPut(t *testing.T) {
	n, c := startNode(t)
	var stored atomic.Int64
	loading, stop := context.WithCancel(t.Context())
	var callers sync.WaitGroup
	for range 16 {
		callers.Go(func() {
			for loading.Err() == nil {
				if _, err := c.Put(t.Context(), "away", "t", nil); err != nil {
					t.Errorf("Put failed: %v", err)
					return
				}
				stored.Add(1)
			}
		})
	}
	for range 2 {
		before := stored.Load()
		testwait.For(t, "stores succeed", func() bool { return stored.Load() > before+50 || t.Failed() })
		n.stop()
		n.start()
	}
	stop()
	callers.Wait()
}
