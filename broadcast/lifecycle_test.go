package broadcast

import (
	"context"
	"errors"
	"io"
	"log/slog"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
)

func TestClose(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newNetwork(t)
		var cause error
		var inside atomic.Bool
		a := n.add("a", HandlerFunc(func(ctx context.Context, _ Message) error {
			inside.Store(true)
			defer inside.Store(false)
			<-ctx.Done()
			cause = context.Cause(ctx)
			time.Sleep(time.Second)
			return nil
		}), Config{})
		running, queued := make(chan error, 1), make(chan error, 1)
		for i, done := range []chan error{running, queued} {
			go func() {
				_, err := a.all.accept(context.Background(), "x", broadcastFrom(t, "x", 7, uint64(i), "b"))
				done <- err
			}()
			synctest.Wait()
		}
		a.post(gossipFrom(t, "x", 7, 9, "behind them"))
		synctest.Wait()
		closed := make(chan error, 3)
		for range 3 {
			go func() {
				err := a.all.Close()
				if inside.Load() {
					t.Error("Close returned while the handler runs")
				}
				closed <- err
			}()
		}
		for range 3 {
			if err := <-closed; err != nil {
				t.Error(err)
			}
		}
		if err := <-running; err != nil {
			t.Errorf("the running message failed: %v", err)
		}
		if s, _ := status(<-queued); s != wirefmt.StatusClosing {
			t.Error("the queued message was not answered with StatusClosing")
		}
		if !errors.Is(cause, ErrClosed) {
			t.Errorf("the handler's context has cause %v, want ErrClosed", cause)
		}
		if s := a.all.Stats(); s.Dropped != 1 || s.Handled != 1 {
			t.Errorf("got stats %+v, want Dropped 1 and Handled 1", s)
		}
		if _, err := a.all.accept(context.Background(), "x", nil); err != errClosing {
			t.Errorf("after Close: got %v, want errClosing", err)
		}
		if a.consumer != nil || a.reserved != nil {
			t.Error("the Broadcaster is still attached after Close")
		}
	})
}

func TestReopenedBroadcasterUsesNewIDs(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newNetwork(t)
		a, b := n.add("a", nil, Config{}), n.add("b", nil, Config{})
		if err := a.all.BestEffort("t", []byte("first")); err != nil {
			t.Fatal(err)
		}
		time.Sleep(time.Microsecond)
		a.all.Close()
		a.open(a.got, Config{})
		if err := a.all.BestEffort("t", []byte("second")); err != nil {
			t.Fatal(err)
		}
		if _, err := a.all.Reliable(t.Context(), "t", []byte("third")); err != nil {
			t.Fatal(err)
		}
		synctest.Wait()
		if got := b.got.bodies(); !slices.Equal(got, []string{"first", "second", "third"}) {
			t.Errorf("got %q, want first, second and third", got)
		}
	})
}

// A second Broadcaster on the same node does not redeliver what the first one delivered, but still catches up on
// later messages.
func TestReopenedBroadcasterSkipsOldMessages(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newNetwork(t)
		a, b := n.add("a", nil, Config{}), n.add("b", nil, Config{})
		send := func(body string) {
			time.Sleep(time.Second)
			if err := a.all.BestEffort("t", []byte(body)); err != nil {
				t.Fatal(err)
			}
			synctest.Wait()
			time.Sleep(time.Second)
		}
		send("once")
		b.all.Close()
		b.open(b.got, Config{})
		b.setFailed(true)
		send("while cut")
		for range 2 {
			a.offerTo(b)
			time.Sleep(10 * time.Second)
		}
		if got := b.got.bodies(); !slices.Equal(got, []string{"once", "while cut"}) {
			t.Errorf("got %q, want each of the two messages once", got)
		}
		if s := b.all.Stats(); s.Dropped != 0 || s.CaughtUp != 1 {
			t.Errorf("got stats %+v, want Dropped 0 and CaughtUp 1", s)
		}
	})
}

func TestOpenFails(t *testing.T) {
	for _, cfg := range []Config{{MaxMessage: -1}, {MaxMessage: MaxMaxMessage + 1}, {MaxGossip: -1}, {MaxGossip: 1025}, {Fanout: -1}} {
		f := newNetwork(t).member("a")
		if b, err := open(f, f, f.got, cfg); err == nil {
			b.Close()
			t.Errorf("Open succeeded with %+v", cfg)
		}
	}
	if _, err := Open(nil, nil, nil, Config{}); err == nil {
		t.Error("Open succeeded without a node")
	}
	// A second Open on the same node must not disturb the first Broadcaster.
	n := newNetwork(t)
	a := n.add("a", nil, Config{})
	if b, err := open(a, a, a.got, Config{}); err == nil {
		b.Close()
		t.Error("a second Open succeeded")
	}
	if a.consumer == nil || a.reserved == nil {
		t.Error("the failed Open detached the first")
	}
	// If the topic is already reserved, Open undoes what it has attached.
	c := n.member("c")
	taken := func(context.Context, string, []byte) ([]byte, error) { return nil, nil }
	if err := c.Reserve("$broadcast", taken); err != nil {
		t.Fatal(err)
	}
	log := slog.New(slog.NewTextHandler(io.Discard, nil))
	if b, err := open(c, c, c.got, Config{Logger: log}); err == nil {
		b.Close()
		t.Error("Open succeeded although the topic is reserved")
	}
	if c.consumer != nil || c.reserved == nil {
		t.Error("the failed Open did not leave things as they were")
	}
}
