package sp_test

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/parley-mesh/parley/internal/net/culprit"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/sp"
)

// oversized exceeds both the default MaxMessage and the buffers of a connection.
const oversized = 12 << 20

var generous = sp.Config{MaxMessage: oversized, QueueBytes: 3 * oversized}

func wantDropped(t *testing.T, err error, messages uint64) {
	t.Helper()
	left, ok := errors.AsType[*sp.DrainError](err)
	if !ok || left.Messages != messages || left.Bytes != messages*oversized || !errors.Is(err, culprit.Err) {
		t.Errorf("got %v, want a DrainError for %d dropped messages", err, messages)
	}
}

func TestPusherDropsMessagesThatEndEveryConnection(t *testing.T) {
	simulate(t, func(t *testing.T) {
		came := make(chan string, 1)
		pull := newPuller(t, func(_ context.Context, in sp.Inbound) { came <- string(in.Body) }, sp.Config{})
		p := openPusher(t, generous)
		must(t, p.Dial(pull.URL()))
		ctx := within(t, 5*time.Minute)
		for _, body := range [][]byte{make([]byte, oversized), make([]byte, oversized), []byte("later")} {
			must(t, p.Send(ctx, body))
		}
		wantDropped(t, p.Drain(ctx), 2)
		must(t, p.Drain(ctx))
		if got := testwait.Receive(t, "the later message", came); got != "later" || p.Stats().SendLost != 2 {
			t.Errorf("got %q and %d lost messages, want later and 2", got, p.Stats().SendLost)
		}
		wantDropped(t, p.Shutdown(ctx), 2)
	})
}

func TestPusherKeepsMessagesWhileEveryConnectionBreaks(t *testing.T) {
	for _, lifetime := range []time.Duration{time.Millisecond, time.Second, 10 * time.Second} {
		t.Run(lifetime.String(), simulated(func(t *testing.T) {
			url, conns := listenNonReading(t)
			p := openPusher(t, generous)
			must(t, p.Dial(url))
			must(t, p.Send(within(t, soon), make([]byte, oversized)))
			for range 12 {
				c := <-conns
				time.Sleep(lifetime)
				_ = c.Close()
			}
			if lost := p.Stats().SendLost; lost > 0 {
				t.Fatalf("%d messages were dropped, want none", lost)
			}
			c := <-conns
			defer c.Close()
			if body, err := c.recv(); len(body) != oversized {
				t.Errorf("got %d bytes and %v, want the message", len(body), err)
			}
		}))
	}
}

func TestPusherKeepsMessagesWhileConnectionsBreakIrregularly(t *testing.T) {
	simulate(t, func(t *testing.T) {
		url, conns := listenNonReading(t)
		p := openPusher(t, generous)
		must(t, p.Dial(url))
		must(t, p.Send(within(t, soon), make([]byte, oversized)))
		for _, lifetime := range []time.Duration{100 * time.Millisecond, 100 * time.Millisecond, time.Second, 4 * time.Second} {
			c := <-conns
			time.Sleep(lifetime)
			_ = c.Close()
		}
		c := <-conns
		defer c.Close()
		if lost := p.Stats().SendLost; lost > 0 {
			t.Errorf("%d messages were dropped, want none", lost)
		}
	})
}

func TestPusherForgetsOldBreaks(t *testing.T) {
	simulate(t, func(t *testing.T) {
		url, conns := listenNonReading(t)
		p := openPusher(t, generous)
		must(t, p.Dial(url))
		must(t, p.Send(within(t, soon), make([]byte, oversized)))
		for range 2 {
			c := <-conns
			time.Sleep(4 * time.Second)
			_ = c.Close()
		}
		c := <-conns
		defer c.Close()
		time.Sleep(30 * time.Second)
		if body, err := c.recv(); len(body) != oversized {
			t.Fatalf("got %d bytes and %v, want the message", len(body), err)
		}
		time.Sleep(time.Hour)

		came := make(chan time.Time, 2)
		must(t, p.Dial(newPuller(t, func(context.Context, sp.Inbound) { came <- time.Now() }, sp.Config{}).URL()))
		time.Sleep(100 * time.Millisecond)
		sent := time.Now()
		for range 2 { // one for each connection
			must(t, p.Send(within(t, soon), []byte("later")))
		}
		if took := (<-came).Sub(sent); took > 100*time.Millisecond {
			t.Errorf("a new Puller got its first message after %v, want at once", took)
		}
	})
}

func TestPairDropsAMessageThatEndsEveryConnection(t *testing.T) {
	simulate(t, func(t *testing.T) {
		strict, sender := opened(t, sp.NewPair, sp.Config{}), opened(t, sp.NewPair, generous)
		join(t, strict, sender)
		ctx := within(t, time.Minute)
		must(t, sender.Send(ctx, make([]byte, oversized)))
		must(t, sender.Send(ctx, []byte("later")))
		recv(t, strict, "later")
		wantDropped(t, sender.Shutdown(ctx), 1)
	})
}

func TestRequestThatEndsEveryConnectionFails(t *testing.T) {
	simulate(t, func(t *testing.T) {
		rep := newReplier(t, func(_ context.Context, in sp.Inbound) []byte { return in.Body }, sp.Config{})
		r := openRequester(t, generous)
		must(t, r.Dial(rep.URL()))
		ctx := within(t, time.Minute)
		if _, err := r.Request(ctx, make([]byte, oversized)); !errors.Is(err, sp.ErrNotSent) || !errors.Is(err, culprit.Err) {
			t.Errorf("got %v, want ErrNotSent because the request ends its connections", err)
		}
		if reply, err := r.Request(ctx, []byte("later")); string(reply) != "later" {
			t.Errorf("got %q and %v, want later", reply, err)
		}
	})
}
