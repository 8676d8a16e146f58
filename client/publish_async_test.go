package client_test

import (
	"context"
	"encoding/binary"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/parley-mesh/parley/client"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
)

// The messages are several times what all queues hold, and the subscriber is slower than the publisher.
func TestPublishAsyncIsSlowedDownAndLosesNothing(t *testing.T) {
	n, c := startNode(t)
	const count = 4000
	var next, missed atomic.Uint64
	must(n.client().Subscribe(t.Context(), "t", func(_ context.Context, m client.Message) error {
		if got, want := binary.BigEndian.Uint64(m.Body), next.Add(1)-1; got != want && missed.Load() == 0 {
			t.Errorf("got message %d, want %d", got, want)
		}
		time.Sleep(100 * time.Microsecond)
		return nil
	}, client.OnLagged(func(n int) { missed.Add(uint64(n)) })))
	body := make([]byte, 16<<10)
	for i := range uint64(count) {
		binary.BigEndian.PutUint64(body, i)
		if i%1000 == 999 { // a confirmed message keeps its place among the others
			must(c.Publish(t.Context(), "t", body))
		} else {
			check(c.PublishAsync(t.Context(), "t", body))
		}
	}
	check(c.Flush(t.Context()))
	testwait.For(t, "all messages are accounted for", func() bool { return next.Load()+missed.Load() == count })
	if missed.Load() > 0 {
		t.Errorf("the subscriber missed %d messages", missed.Load())
	}
}

func TestPublishAsyncNeedsNoFlush(t *testing.T) {
	_, c := startNode(t)
	g := newGate()
	close(g.opened)
	must(c.Subscribe(t.Context(), "t", g.receive))
	check(c.PublishAsync(t.Context(), "t", []byte("x"), client.Header("k", "v")))
	if m := testwait.Receive(t, "the message", g.entered); string(m.Body) != "x" || m.Headers["k"] != "v" {
		t.Errorf("got %+v, want the body and the header", m)
	}
}

func TestFlushReportsFailuresOnce(t *testing.T) {
	n, c := startNode(t)
	for range 3 {
		check(c.PublishAsync(t.Context(), "t", nil, client.RequireSubscribers()))
		check(c.PublishAsync(t.Context(), "t", nil))
	}
	err := c.Flush(t.Context())
	wantError(t, err, client.ErrUnknownOutcome, client.ErrNoListener)
	if !strings.Contains(err.Error(), "3 messages") || !strings.Contains(n.log.String(), "may be lost") {
		t.Errorf("got %q and the log %q, want a count of 3 and a warning", err, n.log.String())
	}
	check(c.Flush(t.Context()))

	check(c.PublishAsync(t.Context(), "t", nil, client.RequireSubscribers()))
	wantError(t, c.Shutdown(t.Context()), client.ErrUnknownOutcome, client.ErrNoListener)
	wantError(t, c.PublishAsync(t.Context(), "t", nil), client.ErrNotDelivered, client.ErrClosed)
}

func TestPublishAsyncRefusesWhatItCannotSend(t *testing.T) {
	_, c := startNode(t)
	canceled, cancel := context.WithCancel(t.Context())
	cancel()
	wantError(t, c.PublishAsync(t.Context(), "t", nil, client.Acked()), client.ErrNotDelivered)
	wantError(t, c.PublishAsync(t.Context(), "t", make([]byte, 1<<20+1)), client.ErrNotDelivered)
	for _, topic := range []string{"", "a.*", "$x", " t"} {
		wantError(t, c.PublishAsync(t.Context(), topic, nil), client.ErrNotDelivered)
	}
	wantError(t, c.PublishAsync(canceled, "t", nil), client.ErrNotDelivered, context.Canceled)
	check(c.Flush(t.Context()))
}

// A line that is too long would close the session, which other calls share.
func TestOversizedFieldFailsAlone(t *testing.T) {
	_, c := startNode(t)
	g, huge := newGate(), strings.Repeat("x", 2<<20)
	must(c.Listen(t.Context(), "t", g.handle))
	other := inBackground(t, func() error { return c.Send(t.Context(), "a", "t", nil) })
	testwait.Receive(t, "the handler runs", g.entered)
	_, jobErr := c.Job(t.Context(), huge)
	_, listErr := client.NewMap[int](c, "flags").List(t.Context(), huge)
	for _, err := range []error{c.Send(t.Context(), "@g", "t", nil, client.Owner(huge)), jobErr, listErr} {
		if code := codeOf(err); code != "too_large" && code != "usage" {
			t.Errorf("got %.200v, want a refusal", err)
		}
	}
	close(g.opened)
	check(other())
}
