package client_test

import (
	"context"
	"errors"
	"runtime"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/parley-mesh/parley/client"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
)

func TestFailingHandlerFailsOnlyItsMessage(t *testing.T) {
	n, c := startNode(t)
	must(c.Listen(t.Context(), "t", func(_ context.Context, m client.Message) ([]byte, error) {
		switch string(m.Body) {
		case "panicked: boom":
			panic("boom")
		case "exited":
			runtime.Goexit()
		case "handler failed":
			return nil, errors.New("")
		case "size limit":
			return make([]byte, 100<<20), nil
		}
		return m.Body, nil
	}))
	for _, words := range []string{"panicked: boom", "exited", "handler failed", "size limit"} {
		_, err := c.Request(t.Context(), "a", "t", []byte(words))
		wantError(t, err, client.ErrHandlerFailed)
		if !strings.Contains(err.Error(), words) {
			t.Errorf("got error %q, want it to contain %q", err, words)
		}
		must(c.Request(t.Context(), "a", "t", nil))
	}
	check(c.Send(t.Context(), "a", "t", []byte("size limit"))) // Send discards the reply, so its size does not matter
	if log := n.log.String(); !strings.Contains(log, "listener_test.go") {
		t.Errorf("the log does not contain the panic's stack trace:\n%s", log)
	}
}

func TestHandlerTimeout(t *testing.T) {
	_, c := startNode(t)
	g := newGate()
	must(c.Listen(t.Context(), "t", g.handle, client.HandlerTimeout(10*time.Millisecond)))
	if err := c.Send(t.Context(), "a", "t", nil); err == nil || errors.Is(err, client.ErrNotDelivered) {
		t.Errorf("got %v, want an error other than ErrNotDelivered", err)
	}
	testwait.Receive(t, "the handler is canceled", g.canceled)
}

// backlog starts a listener or a subscription whose handler is blocked, with more messages waiting behind it.
func backlog(t *testing.T, c *client.Client, kind string, messages int) (*client.Listener, *gate) {
	ctx, g := t.Context(), newGate()
	var l *client.Listener
	switch kind {
	case "listener":
		l = must(c.Listen(ctx, "t", g.handle))
	case "subscription":
		l = must(c.Subscribe(ctx, "t", g.receive))
	}
	for i := range messages {
		if kind == "listener" {
			check(c.Push(ctx, "a", "t", []byte(strconv.Itoa(i))))
		} else {
			must(c.Publish(ctx, "t", []byte(strconv.Itoa(i))))
		}
	}
	// The marker message passes through the agent after the others, so its arrival shows that they are all queued.
	marker := newGate()
	close(marker.opened)
	if kind == "listener" {
		defer must(c.Listen(ctx, "marker", marker.handle)).Close()
		check(c.Push(ctx, "a", "marker", nil))
	} else {
		defer must(c.Subscribe(ctx, "marker", marker.receive)).Close()
		must(c.Publish(ctx, "marker", nil))
	}
	testwait.Receive(t, "the messages have arrived", marker.entered)
	testwait.For(t, "the handler runs", func() bool { return len(g.entered) > 0 })
	return l, g
}

var listenerKinds = []string{"listener", "subscription"}

func TestShutdownFinishesAcceptedMessages(t *testing.T) {
	t.Parallel()
	for _, kind := range listenerKinds {
		t.Run(kind, func(t *testing.T) {
			_, c := startNode(t)
			l, g := backlog(t, c, kind, 50)
			stopped := inBackground(t, func() error { return c.Shutdown(t.Context()) })
			testwait.For(t, "the shutdown has started", func() bool {
				_, err := c.Listen(t.Context(), "other", echo)
				return errors.Is(err, client.ErrClosed)
			})
			must(c.Members(t.Context())) // calls still work during the shutdown, because handlers may need them
			close(g.opened)
			check(stopped())
			if len(g.entered) != 50 || len(g.canceled) != 0 || l.Err() != nil {
				t.Fatalf("got %d handled, %d canceled and Err %v; want 50, 0 and nil", len(g.entered), len(g.canceled), l.Err())
			}
			for i := range 50 {
				if m := <-g.entered; string(m.Body) != strconv.Itoa(i) {
					t.Fatalf("message %d has body %s, want its index", i, m.Body)
				}
			}
		})
	}
}

func TestCloseCountsUnfinishedMessages(t *testing.T) {
	t.Parallel()
	for _, kind := range listenerKinds {
		t.Run(kind, func(t *testing.T) {
			_, c := startNode(t)
			l, g := backlog(t, c, kind, 10)
			err := l.Close()
			// On an overloaded machine, the agent may not confirm the count in time. The error then gives a lower
			// bound.
			if err == nil || !strings.Contains(err.Error(), "1 handler running and 9 queued") && !strings.Contains(err.Error(), "at least") {
				t.Errorf("got %v, want an error that counts 1 running and 9 queued messages", err)
			}
			if len(g.entered) != 1 || len(g.canceled) != 1 {
				t.Errorf("got %d started and %d canceled handlers, want 1 of each", len(g.entered), len(g.canceled))
			}
			check(l.Close())
		})
	}
}

func TestTimedOutShutdownReleasesUnfinishedMessages(t *testing.T) {
	n, c := startNode(t)
	g := newGate()
	l := must(c.Listen(t.Context(), "t", g.handle, client.InGroup("@g"), client.Slots(2)))
	sent := inBackground(t, func() error { return c.Send(t.Context(), "a", "t", nil) })
	testwait.Receive(t, "the handler runs", g.entered)
	id := must(c.Put(t.Context(), "@g", "t", []byte("x"), client.KeepResult()))
	testwait.Receive(t, "the job runs", g.entered)
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Millisecond)
	defer cancel()
	wantError(t, l.Shutdown(ctx), context.DeadlineExceeded)
	testwait.Receive(t, "the handler returns", l.Done())
	wantError(t, sent(), client.ErrUnknownOutcome)

	must(n.client().Listen(t.Context(), "t", echo, client.InGroup("@g")))
	if result, err := c.JobResult(t.Context(), id); err != nil || string(result) != "x" {
		t.Errorf("got %q, %v; want x", result, err)
	}
}

func TestGroupSubscriberLeavesItsBacklogToAnotherMember(t *testing.T) {
	_, c := startNode(t)
	ctx, first, second := t.Context(), newGate(), newGate()
	l := must(c.Subscribe(ctx, "t", first.receive, client.InGroup("@g")))
	must(c.Subscribe(ctx, "t", second.receive, client.InGroup("@g")))
	for range 20 {
		must(c.Publish(ctx, "t", nil))
	}
	stopped := inBackground(t, func() error { return l.Shutdown(ctx) })
	close(first.opened)
	check(stopped())
	close(second.opened)
	testwait.For(t, "each message is handled once", func() bool { return len(first.entered)+len(second.entered) == 20 })
}

func TestSlowSubscriberIsNotifiedOfMissedMessages(t *testing.T) {
	testwait.Heavy(t)
	_, c := startNode(t)
	const published = 100
	var handled, missed atomic.Int64
	opened := make(chan struct{})
	must(c.Subscribe(t.Context(), "t", func(ctx context.Context, _ client.Message) error {
		select {
		case <-opened:
		case <-ctx.Done():
		}
		handled.Add(1)
		return nil
	}, client.OnLagged(func(n int) { missed.Add(int64(n)) })))
	body := make([]byte, 1<<20)
	for range published {
		must(c.Publish(t.Context(), "t", body))
	}
	close(opened)
	testwait.For(t, "every message is handled or counted", func() bool { return handled.Load()+missed.Load() == published })
	if missed.Load() == 0 {
		t.Error("no message was missed, so the test needs more of them")
	}
}
