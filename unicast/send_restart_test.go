package unicast_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/unicast"
)

// A running handler can still make calls while Shutdown waits for it, whatever kind of message started it.
func TestHandlersCallDuringShutdown(t *testing.T) {
	for _, kind := range []string{"send", "accepted", "push", "own send", "stream", "reserved", "plain push", "plain request"} {
		t.Run(kind, func(t *testing.T) {
			simulated(t, func(t *testing.T) {
				w := newWorld()
				var here, there tally
				mux := unicast.NewMux()
				caller := w.listen(t, "node1", echo, unicast.Config{})
				m := w.listen(t, "node2", mux, unicast.Config{Plain: unicast.PlainOn})
				w.listen(t, "node3", &there, unicast.Config{})
				begun := make(chan struct{})
				work := func(ctx context.Context) ([]byte, error) {
					close(begun)
					time.Sleep(3 * time.Second)
					for _, node := range []string{"node3", "node2"} {
						if err := errors.Join(
							m.Send(ctx, node, "count", nil),
							m.Send(context.Background(), node, "count", nil, unicast.Accepted),
							m.Push(ctx, node, "count", nil),
						); err != nil {
							t.Error(err)
						}
					}
					return nil, nil
				}
				mux.Route("count", &here)
				mux.Route("", on(func(ctx context.Context, _ unicast.Message) ([]byte, error) { return work(ctx) }))
				mux.RouteStream("", unicast.StreamHandlerFunc(func(ctx context.Context, _ *unicast.Stream) error {
					_, err := work(ctx)
					return err
				}))
				friend.Of(m).Reserve("$work", func(ctx context.Context, _ string, _ []byte) ([]byte, error) { return work(ctx) })

				switch ctx := within(t); kind {
				case "send":
					go caller.Send(ctx, "node2", "", nil)
				case "accepted":
					caller.Send(ctx, "node2", "", nil, unicast.Accepted)
				case "push":
					caller.Push(ctx, "node2", "", nil)
				case "own send":
					go m.Send(ctx, "node2", "", nil)
				case "stream":
					s, err := caller.Stream(ctx, "node2", "")
					if err != nil {
						t.Fatal(err)
					}
					go func() { s.Recv(ctx); s.Close() }()
				case "reserved":
					go friend.Of(caller).SendReserved(ctx, "node2", "$work", nil)
				case "plain push":
					newRawPusher(t, w.url("node2", unicast.ServicePlainPull)).push(1)
				case "plain request":
					go w.plainReq(t, "node2").Request(ctx, []byte("x"))
				}
				testwait.Receive(t, "the handler runs", begun)
				if err := m.Shutdown(within(t)); err != nil {
					t.Error(err)
				}
				time.Sleep(time.Second)
				if here.of("") != 3 || there.of("") != 3 {
					t.Errorf("got %d handled locally and %d remotely, want 3 each", here.of(""), there.of(""))
				}
			})
		})
	}
}

// The middle node of a chain of real nodes restarts gracefully under load, as on SIGTERM.
func TestRestartInAChainFailsNoCall(t *testing.T) {
	simulated(t, func(t *testing.T) {
		start := func(name string, h unicast.Handler) (*cluster.Node, *unicast.Messenger) {
			cfg := cluster.Config{Name: name, Bind: "127.0.0.1:0", Logger: silent}
			friend.Of(&cfg).Network = networkOf(t)
			n, err := cluster.Start(cfg)
			if err != nil {
				t.Fatal(err)
			}
			t.Cleanup(func() { n.Close() })
			return n, listen(t, n, h, unicast.Config{})
		}
		t.Cleanup(func() { time.Sleep(time.Minute) }) // lets memberlist's timers expire
		seed, front := start("front", nil)
		join := func(n *cluster.Node) {
			_, err := n.Join(within(t), seed.Addr())
			if err = errors.Join(err, seed.WaitForNode(within(t), n.Name(), unicast.ServiceRep)); err != nil {
				t.Fatal(err)
			}
		}
		var handled tally
		back, _ := start("back", &handled)
		join(back)
		startMiddle := func() (stop func() error) {
			mux := unicast.NewMux()
			n, m := start("middle", mux)
			mux.Route("", on(func(ctx context.Context, msg unicast.Message) ([]byte, error) {
				time.Sleep(20 * time.Millisecond)
				return m.Request(ctx, "back", "", msg.Body)
			}))
			join(n)
			return func() error { return errors.Join(m.Shutdown(within(t)), n.Leave(within(t)), n.Close()) }
		}
		stop := startMiddle()
		var done atomic.Bool
		var callers sync.WaitGroup
		defer callers.Wait()
		defer done.Store(true)
		for caller := range 8 {
			callers.Go(func() {
				time.Sleep(time.Duration(caller) * 3 * time.Millisecond)
				for i := 0; !done.Load(); i++ {
					body := fmt.Sprint(caller, i)
					if _, err := front.Request(t.Context(), "middle", "", []byte(body)); err != nil || handled.of(body) != 1 {
						t.Errorf("got %v with %d handler calls, want nil and 1", err, handled.of(body))
						return
					}
				}
			})
		}
		for range 5 {
			time.Sleep(300 * time.Millisecond)
			if err := stop(); err != nil {
				t.Error(err)
			}
			stop = startMiddle()
		}
	})
}

// A node that has sent a message can be called back before gossip has announced it.
func TestCallToANodeThatHasJustJoined(t *testing.T) {
	simulated(t, func(t *testing.T) {
		w := newWorld()
		m := w.listen(t, "node1", echo, unicast.Config{})
		newcomer := w.listen(t, "node2", echo, unicast.Config{})
		known := func(err error) { w.change("node2", func(p *nodeState) { p.err = err }) }
		known(errUnknown)
		time.Sleep(time.Minute)
		begun := time.Now()
		wantFailure(t, m.Send(within(t), "node2", "", nil), unicast.NotDelivered, errUnknown)
		if waited := time.Since(begun); waited > 0 {
			t.Errorf("waited %v for an unknown name, want an immediate failure", waited)
		}
		if err := newcomer.Send(within(t), "node1", "", nil); err != nil {
			t.Fatal(err)
		}
		time.AfterFunc(time.Second, func() { known(nil) })
		if err := m.Send(within(t), "node2", "", nil); err != nil {
			t.Error(err)
		}
	})
}

// If the receiver closes while a message waits for another one with the same key, the outcome is Unknown.
func TestRepeatedKeyWhileClosing(t *testing.T) {
	simulated(t, func(t *testing.T) {
		w := newWorld()
		there := w.listen(t, "node2", on(func(context.Context, unicast.Message) ([]byte, error) {
			time.Sleep(5 * time.Second)
			return nil, nil
		}), unicast.Config{})
		m := w.listen(t, "node1", nil, unicast.Config{})
		go m.Send(within(t), "node2", "", nil, unicast.Key("k"))
		time.Sleep(time.Second)
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		if reply, err := rawBytes(t, ctx, w.url("node2", unicast.ServiceRep), frame(&wirefmt.Envelope{Kind: codec.KindSend,
			ID: wirefmt.NewID(7, 1), From: "node1", To: "node2", Timeout: time.Millisecond, Extras: wirefmt.Extras{Key: "k"}})); err == nil {
			t.Errorf("answered before the result was known: %q", reply)
		}
		time.AfterFunc(time.Second, func() { there.Close() })
		wantFailure(t, m.Send(within(t), "node2", "", nil, unicast.Key("k")), unicast.Unknown)
	})
}

// logLines is a log that the test reads line by line.
type logLines chan string

func (l logLines) Write(b []byte) (int, error) {
	l <- string(b)
	return len(b), nil
}

func TestCloseLogsWhatItWaitsFor(t *testing.T) {
	simulated(t, func(t *testing.T) {
		lines := make(logLines, 10)
		m := newWorld().listen(t, "node1", on(func(context.Context, unicast.Message) ([]byte, error) {
			time.Sleep(time.Minute)
			return nil, nil
		}), unicast.Config{Logger: slog.New(slog.NewTextHandler(lines, nil))})
		m.Push(within(t), "node1", "", nil)
		synctest.Wait()
		m.Close()
		if line := testwait.Receive(t, "a warning", lines); !strings.Contains(line, "must not call Close") {
			t.Errorf("got log line %q, want a hint that handlers must not call Close", line)
		}
	})
}

func TestStreamWaitsForARestart(t *testing.T) {
	simulated(t, func(t *testing.T) {
		w := newWorld()
		mux := streaming("echo", echoStream)
		there := w.listen(t, "node2", mux, unicast.Config{})
		m := w.listen(t, "node1", echo, unicast.Config{})
		open := openStream(t, m, "node2", "echo")
		time.AfterFunc(time.Second, func() { open.Close() }) // until then node2 is advertised but rejects streams
		go func() {
			there.Shutdown(within(t))
			time.Sleep(2 * time.Second)
			w.listen(t, "node2", mux, unicast.Config{})
		}()
		synctest.Wait()
		openStream(t, m, "node2", "echo")
	})
}

// A node can get its first request before it knows the other members.
func TestCallFromANodeThatHasJustJoined(t *testing.T) {
	simulated(t, func(t *testing.T) {
		w := newWorld()
		mux := unicast.NewMux()
		newcomer := w.listen(t, "node2", mux, unicast.Config{})
		mux.Func("*", func(ctx context.Context, m unicast.Message) ([]byte, error) {
			return newcomer.Request(ctx, m.Topic, "", nil)
		})
		m := w.listen(t, "node1", nil, unicast.Config{})
		time.Sleep(time.Minute)
		time.AfterFunc(time.Second, func() { w.listen(t, "node3", echo, unicast.Config{}) })
		if err := m.Send(within(t), "node2", "node3", nil); err != nil {
			t.Error(err)
		}
		time.Sleep(time.Minute)
		begun := time.Now()
		wantFailure(t, m.Send(within(t), "node2", "nobody", nil), unicast.HandlerFailed)
		if waited := time.Since(begun); waited > 100*time.Millisecond {
			t.Errorf("waited %v for an unknown name, want at most 100ms", waited)
		}
	})
}
