package client_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"iter"
	"net"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/parley-mesh/parley/client"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/test/tools/harness"
)

func TestServiceStartsBeforeItsAgent(t *testing.T) {
	t.Parallel()
	n := newNode(t, harness.NewMachine(t), "a")
	c := n.client()
	ctx, cancel := context.WithTimeout(t.Context(), 20*time.Millisecond)
	defer cancel()
	_, err := c.Listen(ctx, "t", echo)
	wantError(t, err, context.DeadlineExceeded)

	listening := inBackground(t, func() error {
		_, err := c.Listen(t.Context(), "t", echo)
		return err
	})
	sent := inBackground(t, func() error { return c.Send(t.Context(), "a", "t", nil, client.Wait()) })
	testwait.For(t, "the wait is logged", func() bool { return strings.Contains(n.log.String(), "waiting for the Parley agent") })
	n.start()
	check(listening())
	check(sent())
}

func TestListenersResume(t *testing.T) {
	eachExit(t, func(t *testing.T, exit func(*node)) {
		n, c := startNode(t)
		ctx, g, gaps := t.Context(), newGate(), make(chan int, 10)
		close(g.opened)
		onLagged := client.OnLagged(func(missed int) { gaps <- missed })
		must(c.Listen(ctx, "t", echo, client.InGroup("@g"), onLagged))
		must(c.Subscribe(ctx, "news", g.receive, onLagged))
		must(c.Subscribe(ctx, "news", g.receive, client.InGroup("@readers"), onLagged))

		for range 2 {
			exit(n)
			stored := inBackground(t, func() error { // this call has to wait for the agent
				_, err := c.Put(ctx, "away", "t", nil)
				return err
			})
			n.start()
			check(stored())
			for range 3 {
				if missed := testwait.Receive(t, "the gap is reported", gaps); missed != 0 {
					t.Errorf("got a missed count of %d, want 0", missed)
				}
			}
			check(c.Send(ctx, "@g", "t", nil, client.Wait()))
			must(c.Publish(ctx, "news", nil, client.Acked()))
		}
		if len(g.entered) != 4 || len(gaps) != 0 {
			t.Errorf("got %d handled messages and %d further gaps, want 4 and 0", len(g.entered), len(gaps))
		}
	})
}

func TestCallInFlightIsNotRepeated(t *testing.T) {
	eachExit(t, func(t *testing.T, exit func(*node)) {
		n, c := startNode(t, "--grace", "1s")
		g := newGate()
		must(c.Listen(t.Context(), "t", g.handle))
		sent := inBackground(t, func() error { return c.Send(t.Context(), "a", "t", []byte("first"), client.Wait()) })
		testwait.Receive(t, "the handler runs", g.entered)
		exit(n)
		testwait.Receive(t, "the handler is canceled", g.canceled)
		close(g.opened)
		n.start()
		wantError(t, sent(), client.ErrUnknownOutcome)

		check(c.Send(t.Context(), "a", "t", []byte("second"), client.Wait()))
		if m := <-g.entered; string(m.Body) != "second" {
			t.Errorf("%s was handled again", m.Body)
		}
	})
}

// A push is never resent, so a crash of the agent must not cancel the handler that is processing it.
func TestPushIsFinishedAfterACrash(t *testing.T) {
	n, c := startNode(t)
	_, g := backlog(t, c, "listener", 1)
	n.kill()
	testwait.For(t, "the client notices", func() bool { return strings.Contains(n.log.String(), "waiting for the Parley agent") })
	close(g.opened)
	check(c.Shutdown(t.Context()))
	if len(g.canceled) != 0 {
		t.Error("the handler was canceled")
	}
}

func TestStoppingAgentWaitsForASubscriber(t *testing.T) {
	n, c := startNode(t, "--grace", "1m")
	entered, release, forwarded := make(chan struct{}), make(chan struct{}), make(chan error, 1)
	must(c.Subscribe(t.Context(), "t", func(ctx context.Context, _ client.Message) error {
		close(entered)
		<-release
		_, err := c.Put(ctx, "away", "t", nil)
		forwarded <- err
		return nil
	}))
	must(c.Publish(t.Context(), "t", nil))
	testwait.Receive(t, "the handler runs", entered)
	n.Interrupt()
	time.Sleep(500 * time.Millisecond) // gives the agent time to exit, if it wrongly does not wait for the handler
	close(release)
	check(testwait.Receive(t, "the handler's call returns", forwarded))
	n.End(0)
}

// pull returns a function that returns the next item of a stream.
func pull[T any](t *testing.T, stream func(context.Context) iter.Seq2[T, error]) func() T {
	ctx, cancel := context.WithTimeout(t.Context(), 2*testwait.Limit)
	next, stop := iter.Pull2(stream(ctx))
	t.Cleanup(func() { cancel(); stop() })
	return func() T {
		t.Helper()
		item, err, ok := next()
		if err != nil || !ok {
			t.Fatalf("the stream stopped early: %v", err)
		}
		return item
	}
}

func TestEventsResume(t *testing.T) {
	eachExit(t, func(t *testing.T, exit func(*node)) {
		n, c := startNode(t)
		next := pull(t, c.Events)
		if e := next(); e.Type != client.EventResync {
			t.Fatalf("got first event %+v, want a resync", e)
		}
		exit(n)
		n.start()
		for next().Type != client.EventResync {
		}
		newNode(t, n.machine, "b", "--join", n.Addr, "--tag", "role=web").start()
		e := next()
		for e.Member.Name != "b" {
			e = next()
		}
		if e.Type != client.EventJoined || e.Member.Status != client.StatusAlive || e.Member.Tags["role"] != "web" {
			t.Errorf("got %+v, want a join event for an alive member with role=web", e)
		}
	})
}

func TestEventsWaitUntilTheAgentHasJoined(t *testing.T) {
	seed, _ := startNode(t)
	slowSeed, release := delayedProxy(t, seed.Addr)
	n := newNode(t, seed.machine, "b")
	n.machine.Parley("agent", "--name", "b", "--bind", "127.0.0.1:0", "--join", slowSeed)
	c := n.client()
	must(c.Members(t.Context()))
	time.AfterFunc(300*time.Millisecond, release)
	if e := pull(t, c.Events)(); e.Type != client.EventResync || len(must(c.Members(t.Context()))) != 2 {
		t.Errorf("got event %+v with members %+v, want a resync with 2 members", e, must(c.Members(t.Context())))
	}
}

// delayedProxy returns the address of a TCP proxy for target, which forwards nothing until release is called.
func delayedProxy(t *testing.T, target string) (addr string, release func()) {
	listener := must(net.Listen("tcp", "127.0.0.1:0"))
	released, release := context.WithCancel(t.Context())
	var running sync.WaitGroup
	t.Cleanup(func() {
		_ = listener.Close()
		running.Wait()
	})
	forward := func(to, from net.Conn) {
		defer to.Close()
		defer context.AfterFunc(t.Context(), func() { _ = from.Close() })()
		_, _ = io.Copy(to, from)
	}
	running.Go(func() {
		<-released.Done()
		for {
			in, err := listener.Accept()
			if err != nil {
				return
			}
			out := must(net.Dial("tcp", target))
			running.Go(func() { forward(out, in) })
			running.Go(func() { forward(in, out) })
		}
	})
	return listener.Addr().String(), release
}

func TestStreamsDoNotResumeAtAnAgentThatIsShuttingDown(t *testing.T) {
	n, c := startNode(t)
	ctx, g := t.Context(), newGate()
	must(n.client().Listen(ctx, "slow", g.handle))
	must(c.Listen(ctx, "t", echo))
	must(c.Subscribe(ctx, "news", g.receive))
	var resyncs, readies atomic.Int32
	eventsDone := inBackground(t, func() error {
		for e := range c.Events(ctx) {
			if e.Type == client.EventResync {
				resyncs.Add(1)
			}
		}
		return nil
	})
	watchDone := inBackground(t, func() error {
		for change := range client.NewMap[int](c, "flags").Watch(ctx, "") {
			if change.Ready {
				readies.Add(1)
			}
		}
		return nil
	})
	testwait.For(t, "both streams start", func() bool { return resyncs.Load() == 1 && readies.Load() == 1 })

	sent := inBackground(t, func() error { return c.Send(ctx, "a", "slow", nil) })
	testwait.Receive(t, "the handler that delays the shutdown runs", g.entered)
	n.Interrupt()
	testwait.For(t, "a stream is disconnected", func() bool { return strings.Contains(n.log.String(), "waiting for the Parley agent") })
	time.Sleep(time.Second) // long enough for several reconnection attempts
	close(g.opened)
	_ = sent() // the agent may have stopped waiting on a slow machine
	n.Wait()
	check(errors.Join(c.Close(), eventsDone(), watchDone()))
	if log := n.log.String(); resyncs.Load() != 1 || readies.Load() != 1 || strings.Contains(log, "connected to") {
		t.Errorf("got %d resyncs and %d ready changes, want 1 of each and no reconnection; log:\n%s", resyncs.Load(), readies.Load(), log)
	}
}

func TestWatchReportsDeletionsThatItMissed(t *testing.T) {
	testwait.Heavy(t) // the restarted agent waits 15 s for peers that may have the keys
	eachExit(t, func(t *testing.T, exit func(*node)) {
		n, c := startNode(t)
		ctx, flags := t.Context(), client.NewMap[int](c, "flags")
		check(flags.Set(ctx, "gone", 1))
		check(flags.Set(ctx, "kept", 2))
		next := pull(t, func(ctx context.Context) iter.Seq2[client.Change[int], error] { return flags.Watch(ctx, "") })
		untilReady := func() (changes string) {
			for change := next(); !change.Ready; change = next() {
				changes += fmt.Sprintln(change.Key, change.Value, change.Deleted)
			}
			return changes
		}
		if got := untilReady(); got != "gone 1 false\nkept 2 false\n" {
			t.Fatalf("got these initial changes, want gone=1 and kept=2:\n%s", got)
		}

		// The test is not reading the watch, so the watch cannot reconnect until the changes below are complete.
		// Removing the data directory deletes the key "gone" without leaving a record of the deletion.
		exit(n)
		check(os.RemoveAll(filepath.Join(n.machine.Dir, "a.data")))
		n.start()
		check(flags.Set(ctx, "kept", 3))
		if got := untilReady(); got != "kept 3 false\ngone 0 true\n" {
			t.Fatalf("got these changes after the restart, want kept=3 and the deletion of gone:\n%s", got)
		}
		check(flags.Delete(ctx, "kept"))
		if change := next(); change.Key != "kept" || !change.Deleted {
			t.Errorf("got %+v, want the deletion of kept", change)
		}
	})
}

func TestPublishToASubscriberThatIsDown(t *testing.T) {
	ctx := t.Context()
	a, c := startNode(t, "--profile", "local")
	b := newNode(t, a.machine, "b", "--profile", "local", "--join", must(c.Members(ctx))[0].Addr).start()
	must(b.client().Subscribe(ctx, "t", func(context.Context, client.Message) error { return nil }))
	if r := must(c.Publish(ctx, "t", nil, client.Acked())); r.Nodes != 1 || !r.Complete {
		t.Errorf("while b is alive: got %+v, want a complete receipt for 1 node", r)
	}
	b.kill()
	testwait.For(t, "b is down", func() bool { return len(must(c.Publish(ctx, "t", nil)).Down) == 1 })
	r, err := c.Publish(ctx, "t", nil, client.Acked())
	wantError(t, err, client.ErrIncomplete, client.ErrNotDelivered)
	if r.Complete || len(r.Down) != 1 {
		t.Errorf("while b is down: got %+v, want an incomplete receipt with 1 node down", r)
	}
}
