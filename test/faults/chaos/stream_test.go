//go:build integration

package chaos_test

import (
	"context"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/test/tools/chaos"
	"github.com/parley-mesh/parley/test/tools/fakenode"
	"github.com/parley-mesh/parley/test/tools/harness"
	"github.com/parley-mesh/parley/test/tools/history"
	"github.com/parley-mesh/parley/unicast"
)

// streamPair starts two nodes that accept streams on topic and reach each other through proxies. handle receives the
// node on which it runs.
func streamPair(r *run, topic string, handle func(context.Context, *history.Node, *unicast.Stream) error, cfg unicast.Config) (a, b *unicast.Messenger) {
	w := newRegistry(func(node, service, hostport string) string {
		return r.listen(node+" "+service, chaos.Config{Target: hostport, Plan: chaos.Rough(), Buffer: socketBuffer}).Addr()
	})
	listen := func(name string) *unicast.Messenger {
		node, mux := r.h.Node(name, 1), unicast.NewMux()
		if err := mux.RouteStream(topic, unicast.StreamHandlerFunc(func(ctx context.Context, s *unicast.Stream) error {
			return handle(ctx, node, s)
		})); err != nil {
			r.t.Fatal(err)
		}
		cfg := cfg
		cfg.Logger = harness.NewLog(r.t, name).Logger
		m, err := friend.Of(new(unicast.Messenger)).Listen(fakenode.Of(w.node(name)), mux, cfg)
		if err != nil {
			r.t.Fatal(err)
		}
		r.t.Cleanup(func() { _ = m.Close() })
		return m
	}
	return listen("a"), listen("b")
}

// Over connections that break constantly, streams never lose, duplicate or reorder messages in either direction, and
// never fail while both nodes run.
func TestStreams(t *testing.T) {
	t.Parallel()
	r := newRun(t)
	var took [2]atomic.Int64 // messages received by handlers and by openers
	streams := int64(0)      // completed streams
	// echo records what it receives, and answers each message.
	echo := func(ctx context.Context, node *history.Node, s *unicast.Stream) error {
		for {
			body, err := s.Recv(ctx)
			if err == io.EOF {
				return nil
			}
			if err != nil {
				return err
			}
			m, ok := node.Handled(body)
			if !ok {
				return errors.New("not a message")
			}
			took[0].Add(1)
			if err := s.Send(ctx, m.Reply(node.Name(), history.MinSize+m.Size/4).Append(nil)); err != nil {
				return err
			}
		}
	}
	a, b := streamPair(r, "echo", echo, unicast.Config{StreamWindow: 128 << 10, StreamTimeout: waitLimit})
	var wg sync.WaitGroup
	var ended atomic.Int64
	for i := range 6 {
		at, from, to := "a", a, "b"
		if i%2 == 1 {
			at, from, to = "b", b, "a"
		}
		wg.Go(func() {
			for path := uint32(i + 1); !r.over(); path += 6 {
				if err := r.echoStream(from, at, to, path, &took[1]); err != nil {
					r.h.Wrong("stream %d: %v", path, err)
					return
				}
				ended.Add(1)
			}
		})
	}
	r.watch(floor{cuts: 5, resets: 3, halfCloses: 3, blackHoles: 1, splits: 20, delays: 10, stalls: 5, handled: 2000})
	r.wait("streams end", &wg)
	streams = ended.Load()
	r.h.Settle()
	if tally := r.h.Tally(); tally.Lost != 0 || tally.Handled != tally.Sent {
		t.Errorf("got %v, want every message handled", tally)
	}
	for name, m := range map[string]*unicast.Messenger{"a": a, "b": b} {
		r.eventually(name+" has no stream left", func() bool { return m.Stats().Streams.Open == 0 })
		s := m.Stats().Streams
		t.Logf("%s: %+v", name, s)
		if s.Lost+s.TimedOut+s.Damaged+s.Reset+s.FramesRefused != 0 {
			t.Errorf("%s: streams failed: %+v", name, s)
		}
	}
	t.Logf("%d streams completed, %d messages sent, %d echoed", streams, took[0].Load(), took[1].Load())
	if streams == 0 {
		t.Error("no stream completed")
	}
	r.report()
}

// echoStream opens a stream, sends messages and checks that the replies arrive in order.
func (r *run) echoStream(from *unicast.Messenger, at, to string, path uint32, took *atomic.Int64) error {
	rnd := r.newRand("stream %d", path)
	sender := r.h.Sender(history.SenderConfig{
		Name: fmt.Sprintf("stream %d", path), From: at, To: to, Kind: history.Stream, Sequence: history.NoGaps,
	})
	ctx, cancel := context.WithTimeout(context.Background(), 2*waitLimit)
	defer cancel()
	var s *unicast.Stream
	for { // retry if the reply to the open request is lost
		var err error
		if s, err = from.Stream(ctx, to, "echo"); err == nil {
			break
		}
		e, ok := errors.AsType[*unicast.Error](err)
		if !ok || e.Outcome == unicast.HandlerFailed || ctx.Err() != nil {
			return err
		}
	}
	defer s.Close()
	n := 50 + rnd.IntN(300)
	sent := make(chan *history.Message, n)
	result := make(chan error, 1)
	go func() { // exits when ctx is done; awaited below
		defer close(sent)
		result <- func() error {
			for range n {
				m := sender.Next(path, size(rnd))
				body := m.Append(nil)
				if err := s.Send(ctx, body); err != nil {
					return err
				}
				scribble(body)
				sender.Return(m, history.Return{Outcome: history.Accepted})
				sent <- m
			}
			return s.CloseWrite(ctx)
		}()
	}()
	received := func() error {
		for m := range sent {
			body, err := s.Recv(ctx)
			if err != nil {
				return err
			}
			if echo, err := history.Parse(body); err != nil || !echo.Answers(m) {
				return fmt.Errorf("the answer to %+v is %+v, %v", *m, echo, err)
			}
			took.Add(1)
		}
		if _, err := s.Recv(ctx); err != io.EOF {
			return fmt.Errorf("at the end: %w", err)
		}
		return nil
	}()
	if received != nil {
		cancel()
	}
	if err := <-result; err != nil && received == nil {
		return err
	}
	if received != nil {
		return received
	}
	if messages, _ := s.Acked(); int(messages) != n {
		return fmt.Errorf("%d messages of %d are acknowledged", messages, n)
	}
	// Record OK only here, because a message is acknowledged slightly before its handler adds it to the history.
	for seq := range uint64(n) {
		sender.Returned(seq+1, history.OK)
	}
	return nil
}

// A body of several megabytes arrives intact despite broken connections.
func TestStreamBodies(t *testing.T) {
	t.Parallel()
	r := newRun(t)
	sum := func(ctx context.Context, _ *history.Node, s *unicast.Stream) error {
		sum := crc32.NewIEEE()
		n, err := io.Copy(sum, s.Reader(ctx))
		if err != nil {
			return err
		}
		return s.Send(ctx, fmt.Appendf(nil, "%d %08x", n, sum.Sum32()))
	}
	a, _ := streamPair(r, "sum", sum, unicast.Config{StreamTimeout: waitLimit})
	end := time.Now().Add(testwait.Duration(short / 2))
	bodies := 0
	for ; bodies == 0 || time.Now().Before(end) || r.counts().Broken() < 5; bodies++ {
		ctx := within(t, 3*waitLimit)
		var s *unicast.Stream
		for s == nil {
			var err error
			if s, err = a.Stream(ctx, "b", "sum"); ctx.Err() != nil {
				t.Fatal(err)
			}
		}
		rnd := rand.NewChaCha8([32]byte{byte(bodies), byte(r.seed)})
		sum := crc32.NewIEEE()
		size := int64(1 + rand.New(rnd).IntN(8<<20))
		if n, err := io.Copy(io.MultiWriter(s.Writer(ctx), sum), io.LimitReader(rnd, size)); n != size || err != nil {
			t.Fatalf("copied %d bytes, want %d: %v", n, size, err)
		}
		if err := s.CloseWrite(ctx); err != nil {
			t.Fatal(err)
		}
		if answer, err := s.Recv(ctx); err != nil || string(answer) != fmt.Sprintf("%d %08x", size, sum.Sum32()) {
			t.Fatalf("sent %d bytes, %08x; received %s, %v", size, sum.Sum32(), answer, err)
		}
		if err := s.Close(); err != nil {
			t.Error(err)
		}
	}
	t.Logf("%d bodies, %+v", bodies, a.Stats().Streams)
	r.report()
}
