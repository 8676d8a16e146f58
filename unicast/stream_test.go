package unicast_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"strings"
	"testing"
	"time"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/unicast"
)

// streaming returns a Mux with one stream route.
func streaming(topic string, f unicast.StreamHandlerFunc) *unicast.Mux {
	mux := unicast.NewMux()
	if err := mux.RouteStream(topic, f); err != nil {
		panic(err)
	}
	return mux
}

// echoStream sends back what it receives.
func echoStream(ctx context.Context, s *unicast.Stream) error {
	for {
		msg, err := s.Recv(ctx)
		if err == io.EOF {
			return nil
		}
		if err != nil {
			return err
		}
		if err := s.Send(ctx, msg); err != nil {
			return err
		}
	}
}

func openStream(t testing.TB, m *unicast.Messenger, node, topic string) *unicast.Stream {
	t.Helper()
	s, err := m.Stream(within(t), node, topic)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { s.Close() })
	return s
}

// noStreams waits until none of the Messengers has an open stream.
func noStreams(t testing.TB, all ...*unicast.Messenger) {
	t.Helper()
	for _, m := range all {
		testwait.For(t, "no stream is open", func() bool { return m.Stats().Streams.Open == 0 })
		if s := m.Stats().Streams; s.Waiting != 0 || s.Queued != 0 {
			t.Errorf("got stats %+v, want nothing queued without a stream", s)
		}
	}
}

func wantStreamFailure(t testing.TB, err error, causes ...error) *unicast.StreamError {
	t.Helper()
	e, ok := errors.AsType[*unicast.StreamError](err)
	if !ok {
		t.Fatalf("error is %v (%T), want a *unicast.StreamError", err, err)
	}
	for _, cause := range causes {
		if !errors.Is(err, cause) {
			t.Errorf("error %q does not match %q", err, cause)
		}
	}
	return e
}

func TestStream(t *testing.T) {
	w := newWorld()
	mux := streaming("echo", echoStream)
	there := w.listen(t, "node2", mux, unicast.Config{})
	m := w.listen(t, "node1", mux, unicast.Config{})
	for _, node := range []string{"node2", "node1"} {
		t.Run(node, func(t *testing.T) {
			s := openStream(t, m, node, "echo")
			if s.Node() != node || s.Topic() != "echo" {
				t.Errorf("got a stream with %s on %s, want %s on echo", s.Node(), s.Topic(), node)
			}
			rnd := rand.New(rand.NewPCG(1, 2))
			var sent [][]byte
			total := 0
			for i := range 300 {
				n := rnd.IntN(300)
				if i%50 == 0 {
					n = rnd.IntN(1 << 20)
				}
				msg := make([]byte, n)
				for i := range msg {
					msg[i] = byte(rnd.Uint32())
				}
				sent = append(sent, msg)
				total += n
			}
			done := make(chan error, 1)
			go func() {
				for _, msg := range sent {
					if err := s.Send(within(t), msg); err != nil {
						done <- err
						return
					}
				}
				done <- s.CloseWrite(within(t))
			}()
			for i, want := range sent {
				msg, err := s.Recv(within(t))
				if err != nil || !bytes.Equal(msg, want) {
					t.Fatalf("message %d: got %d bytes, %v; want %d", i, len(msg), err, len(want))
				}
			}
			if _, err := s.Recv(within(t)); err != io.EOF {
				t.Errorf("after the last message: got %v, want io.EOF", err)
			}
			if err := testwait.Receive(t, "the end", done); err != nil {
				t.Fatal(err)
			}
			if messages, n := s.Acked(); int(n) != total || int(messages) != len(sent) {
				t.Errorf("got %d of %d bytes in %d messages acknowledged, want all", n, total, messages)
			}
			wantStreamFailure(t, s.Send(within(t), nil), unicast.ErrStreamClosed)
			if err := s.CloseWrite(within(t)); err != nil {
				t.Error(err)
			}
		})
	}
	noStreams(t, m, there)
	st, peer := m.Stats(), there.Stats()
	if s := st.Streams; s.Opened != 2 || s.Accepted != 1 || s.Finished != 3 || s.Reset+s.Lost+s.TimedOut+s.Damaged+s.FramesUnknown != 0 {
		t.Errorf("got stats %+v, want 2 opened, 1 accepted, 3 finished and no failures", s)
	}
	if st.Request.Sent+peer.Request.Received != 0 {
		t.Errorf("frames are counted as requests: %+v", st.Request)
	}
}

func TestStreamReaderWriter(t *testing.T) {
	w := newWorld()
	w.listen(t, "node2", streaming("copy", func(ctx context.Context, s *unicast.Stream) error {
		_, err := io.Copy(s.Writer(ctx), s.Reader(ctx))
		return err
	}), unicast.Config{})
	m := w.listen(t, "node1", echo, unicast.Config{MaxMessage: 10 << 10})
	s := openStream(t, m, "node2", "copy")
	body := make([]byte, 5<<20)
	rnd := rand.NewChaCha8([32]byte{})
	rnd.Read(body)
	done := make(chan error, 1)
	go func() {
		if _, err := s.Writer(within(t)).Write(body); err != nil {
			done <- err
			return
		}
		done <- s.CloseWrite(within(t))
	}()
	got, err := io.ReadAll(s.Reader(within(t)))
	if err != nil || !bytes.Equal(got, body) {
		t.Errorf("got %d of %d bytes back, %v; want an echo", len(got), len(body), err)
	}
	if err := testwait.Receive(t, "the end", done); err != nil {
		t.Error(err)
	}
}

func TestStreamsAreRefused(t *testing.T) {
	w := newWorld()
	let := make(chan struct{})
	there := w.listen(t, "node2", streaming("hold", func(ctx context.Context, s *unicast.Stream) error {
		select {
		case <-let:
		case <-ctx.Done():
		}
		return nil
	}), unicast.Config{MaxStreams: 16})
	w.listen(t, "plain", echo, unicast.Config{})
	m := w.listen(t, "node1", echo, unicast.Config{})
	silentOne := w.listen(t, "node3", nil, unicast.Config{})
	ctx := within(t)
	refused := func(node, topic string, causes ...error) {
		t.Helper()
		s, err := m.Stream(ctx, node, topic)
		if s != nil {
			t.Error("got a stream together with the error")
		}
		if e := wantFailure(t, err, unicast.NotDelivered, causes...); e.Op != "stream" || e.Node != node {
			t.Errorf("got %q, want Op stream and node %s", err, node)
		}
	}
	refused("nobody", "hold", errUnknown)
	refused("node2", "$hold", unicast.ErrReservedTopic)
	refused("node2", "other", unicast.ErrNoListener)
	refused("plain", "hold", unicast.ErrNoListener)
	refused("node1", "hold", unicast.ErrNoListener) // itself
	_, err := silentOne.Stream(ctx, "node2", "hold")
	wantFailure(t, err, unicast.NotDelivered)
	gone, cancel := context.WithCancel(ctx)
	cancel()
	_, err = m.Stream(gone, "node2", "hold")
	wantFailure(t, err, unicast.NotDelivered, context.Canceled)

	first, second := openStream(t, m, "node2", "hold"), openStream(t, m, "node2", "hold")
	refused("node2", "hold", unicast.ErrBusy) // one peer may use an eighth of MaxStreams
	close(let)
	first.Close()
	second.Close()
	testwait.For(t, "a slot is free again", func() bool {
		s, err := m.Stream(ctx, "node2", "hold")
		if err == nil {
			s.Close()
		}
		return err == nil
	})
	if s := there.Stats().Streams; s.Refused == 0 {
		t.Errorf("got stats %+v, want some refused", s)
	}
}

func TestOpenerSeesHowHandlerFinished(t *testing.T) {
	w := newWorld()
	mux := streaming("ok", func(ctx context.Context, s *unicast.Stream) error { return s.Send(ctx, []byte("bye")) })
	mux.RouteStream("fails", unicast.StreamHandlerFunc(func(ctx context.Context, s *unicast.Stream) error {
		s.Recv(ctx)
		return errors.New("no space left")
	}))
	mux.RouteStream("panics", unicast.StreamHandlerFunc(func(ctx context.Context, s *unicast.Stream) error {
		s.Recv(ctx)
		panic("oh dear")
	}))
	mux.RouteStream("resets", unicast.StreamHandlerFunc(func(ctx context.Context, s *unicast.Stream) error {
		s.Recv(ctx)
		s.Reset("enough of it")
		return nil
	}))
	mux.RouteStream("one", unicast.StreamHandlerFunc(func(ctx context.Context, s *unicast.Stream) error {
		_, err := s.Recv(ctx)
		return err
	}))
	there := w.listen(t, "node2", mux, unicast.Config{})
	m := w.listen(t, "node1", mux, unicast.Config{})
	ctx := within(t)

	s := openStream(t, m, "node2", "ok")
	msg, err := s.Recv(ctx)
	if err != nil || string(msg) != "bye" {
		t.Errorf("got %q, %v; want bye", msg, err)
	}
	if _, err := s.Recv(ctx); err != io.EOF {
		t.Errorf("after the handler returned nil: got %v, want io.EOF", err)
	}
	testwait.For(t, "the peer has stopped reading", func() bool { return errors.Is(s.Send(ctx, []byte("x")), unicast.ErrStreamClosed) })
	s.Close()

	for _, topic := range []string{"fails", "panics", "resets"} {
		s := openStream(t, m, "node2", topic)
		if err := s.Send(ctx, []byte("x")); err != nil {
			t.Error(err)
		}
		_, err := s.Recv(ctx)
		e := wantStreamFailure(t, err)
		if remote, ok := errors.AsType[*unicast.RemoteError](err); topic == "resets" {
			if !errors.Is(err, unicast.ErrStreamReset) || !strings.Contains(err.Error(), "enough of it") {
				t.Errorf("%s: got %v, want ErrStreamReset with the reason", topic, err)
			}
		} else if !ok || remote.Panic != (topic == "panics") || remote.Node != "node2" || remote.Topic != topic {
			t.Errorf("%s: got %v, want a RemoteError from node2 for that topic", topic, err)
		}
		if e.Node != "node2" || e.Topic != topic || e.Op != "receive" {
			t.Errorf("got %+v, want node2, the topic and Op receive", e)
		}
		wantStreamFailure(t, s.CloseWrite(ctx))
	}

	// The handler receives every message, but does not read the EOF.
	s = openStream(t, m, "node2", "one")
	if err := s.Send(ctx, []byte("x")); err != nil {
		t.Error(err)
	}
	if err := s.CloseWrite(ctx); err != nil {
		t.Error(err)
	}
	// The handler leaves a message unread.
	s = openStream(t, m, "node2", "one")
	for range 2 {
		if err := s.Send(ctx, []byte("xyz")); err != nil && !errors.Is(err, unicast.ErrStreamClosed) {
			t.Error(err)
		}
	}
	if e := wantStreamFailure(t, s.CloseWrite(ctx), unicast.ErrStreamClosed); e.Bytes != 3 || e.Messages != 1 {
		t.Errorf("got %+v, want 1 message and 3 bytes acknowledged", e)
	}
	s.Close()
	noStreams(t, m, there)
}

func TestHandlerSeesHowOpenerFinished(t *testing.T) {
	w := newWorld()
	ends := make(chan error, 1)
	ctxs := make(chan error, 1)
	there := w.listen(t, "node2", streaming("x", func(ctx context.Context, s *unicast.Stream) error {
		for {
			_, err := s.Recv(ctx)
			if err != nil {
				ends <- err
				if err != io.EOF {
					ctxs <- context.Cause(ctx)
				}
				return nil
			}
		}
	}), unicast.Config{})
	m := w.listen(t, "node1", echo, unicast.Config{})
	ctx := within(t)

	s := openStream(t, m, "node2", "x")
	if err := s.CloseWrite(ctx); err != nil {
		t.Error(err)
	}
	s.Close()
	if err := testwait.Receive(t, "end", ends); err != io.EOF {
		t.Errorf("after CloseWrite and Close: got %v, want io.EOF", err)
	}
	_, err := s.Recv(ctx)
	if err != io.EOF {
		wantStreamFailure(t, err, unicast.ErrStreamClosed)
	}

	s = openStream(t, m, "node2", "x")
	s.Send(ctx, []byte("hello"))
	s.Close()
	wantStreamFailure(t, testwait.Receive(t, "end", ends), unicast.ErrStreamReset)
	if cause := testwait.Receive(t, "context", ctxs); !errors.Is(cause, unicast.ErrStreamReset) {
		t.Errorf("the handler's context has cause %v, want ErrStreamReset", cause)
	}
	wantStreamFailure(t, s.Send(ctx, nil), unicast.ErrStreamClosed)
	wantStreamFailure(t, s.CloseWrite(ctx), unicast.ErrStreamClosed)
	_, err = s.Recv(ctx)
	wantStreamFailure(t, err, unicast.ErrStreamClosed)

	s = openStream(t, m, "node2", "x")
	s.Reset("tired \x1b[2J")
	err = testwait.Receive(t, "end", ends)
	if wantStreamFailure(t, err, unicast.ErrStreamReset); !strings.Contains(err.Error(), "tired \ufffd[2J") {
		t.Errorf("got %q, want the reason with the escape character replaced", err)
	}
	testwait.Receive(t, "context", ctxs)
	noStreams(t, m, there)
}

// A receiver that reads nothing costs its sender a bounded buffer and does not affect other messages. Blocked calls
// return when their contexts are done.
func TestStreamBackPressure(t *testing.T) {
	const window = 64 << 10
	w := newWorld()
	let := make(chan struct{})
	there := w.listen(t, "node2", streaming("slow", func(ctx context.Context, s *unicast.Stream) error {
		<-let
		_, err := io.Copy(io.Discard, s.Reader(ctx))
		return err
	}), unicast.Config{StreamWindow: window})
	m := w.listen(t, "node1", echo, unicast.Config{StreamWindow: window})
	s := openStream(t, m, "node2", "slow")
	msg := make([]byte, 5000)
	sent := 0
	for full := false; !full; sent++ {
		ctx, cancel := context.WithTimeout(t.Context(), 200e6)
		err := s.Send(ctx, msg)
		cancel()
		if full = err != nil; full {
			wantStreamFailure(t, err, context.DeadlineExceeded)
		}
		if sent > 100 {
			t.Fatal("Send never blocked")
		}
	}
	sent--
	if a, b := m.Stats().Streams, there.Stats().Streams; a.Queued > window || b.Waiting > window {
		t.Errorf("got %d bytes queued and %d waiting, want at most one window each", a.Queued, b.Waiting)
	}
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	wantStreamFailure(t, s.CloseWrite(ctx), context.Canceled)
	_, err := s.Recv(ctx)
	wantStreamFailure(t, err, context.Canceled)
	if err := m.Send(within(t), "node2", "x", nil); !errors.Is(err, unicast.ErrNoListener) {
		t.Errorf("Send alongside the stream: got %v, want ErrNoListener", err)
	}
	close(let)
	if err := s.CloseWrite(within(t)); err != nil {
		t.Fatal(err)
	}
	if messages, n := s.Acked(); int(messages) != sent || int(n) != sent*len(msg) {
		t.Errorf("got %d of %d messages and %d bytes acknowledged, want all", messages, sent, n)
	}
}

func TestStreamLimits(t *testing.T) {
	w := newWorld()
	w.listen(t, "node2", streaming("x", echoStream), unicast.Config{MaxMessage: 1000})
	m := w.listen(t, "node1", echo, unicast.Config{MaxMessage: 2000})
	s := openStream(t, m, "node2", "x")
	err := s.Send(within(t), make([]byte, 2001))
	if _, ok := errors.AsType[*codec.LimitError](err); !ok {
		t.Errorf("over the sender's limit: got %v, want a LimitError", err)
	}
	if err := s.Send(within(t), make([]byte, 1001)); err != nil {
		t.Error(err)
	}
	_, err = s.Recv(within(t))
	if wantStreamFailure(t, err, unicast.ErrStreamDamaged); !strings.Contains(err.Error(), "1000 bytes") {
		t.Errorf("over the receiver's limit: got %v, want an error that mentions 1000 bytes", err)
	}
}

// Concurrent streams share StreamBytes.
func TestManyStreams(t *testing.T) {
	w := newWorld()
	cfg := unicast.Config{MaxStreams: 800, StreamBytes: 4 << 20, StreamWindow: 256 << 10}
	there := w.listen(t, "node2", streaming("echo", echoStream), cfg)
	m := w.listen(t, "node1", echo, cfg)
	const n = 20
	errs := make(chan error, n)
	for i := range n {
		go func() {
			errs <- func() error {
				s, err := m.Stream(within(t), "node2", "echo")
				if err != nil {
					return err
				}
				defer s.Close()
				for k := range 10 {
					want := fmt.Appendf(nil, "%d of %d", k, i)
					want = append(want, make([]byte, 10000)...)
					if err := s.Send(within(t), want); err != nil {
						return err
					}
					if got, err := s.Recv(within(t)); err != nil || !bytes.Equal(got, want) {
						return fmt.Errorf("%d bytes came back, %v", len(got), err)
					}
				}
				return s.CloseWrite(within(t))
			}()
		}()
	}
	for range n {
		if err := testwait.Receive(t, "stream", errs); err != nil {
			t.Error(err)
		}
	}
	noStreams(t, m, there)
	// Open streams until the node refuses one.
	var busy error
	for busy == nil {
		_, busy = m.Stream(within(t), "node2", "echo")
	}
	wantFailure(t, busy, unicast.NotDelivered, unicast.ErrBusy)
	if open := m.Stats().Streams.Open; open < 90 {
		t.Errorf("only %d streams could be opened, want at least 90", open)
	}
}

// Messages that are larger than their windows take turns using the receiver's memory, in both directions, and all
// arrive.
func TestManyLargeMessages(t *testing.T) {
	w := newWorld()
	const n, size = 8, 512 << 10
	cfg := unicast.Config{MaxStreams: 16 * n, StreamBytes: 6 << 20, StreamWindow: 64 << 10}
	there := w.listen(t, "node2", streaming("echo", echoStream), cfg)
	m := w.listen(t, "node1", echo, cfg)
	errs := make(chan error, n)
	for i := range n {
		s := openStream(t, m, "node2", "echo")
		go func() {
			errs <- func() error {
				for k := range 2 {
					want := bytes.Repeat([]byte{byte(i), byte(k)}, size/2)
					if err := s.Send(within(t), want); err != nil {
						return err
					}
					if got, err := s.Recv(within(t)); err != nil || !bytes.Equal(got, want) {
						return fmt.Errorf("%d bytes came back, %v", len(got), err)
					}
					for _, m := range []*unicast.Messenger{m, there} {
						if s := m.Stats().Streams; s.Waiting > cfg.StreamBytes/4+n*cfg.StreamWindow {
							return fmt.Errorf("%d bytes wait", s.Waiting)
						}
					}
				}
				return s.CloseWrite(within(t))
			}()
		}()
	}
	for range n {
		if err := testwait.Receive(t, "stream", errs); err != nil {
			t.Error(err)
		}
	}
	noStreams(t, m, there)
}

// A peer with a tiny window is rejected, because it would force the sender to keep a frame for each byte.
func TestPeerWithTinyWindowIsRejected(t *testing.T) {
	w := newWorld()
	little := unicast.Config{StreamWindow: 1}
	mux := streaming("x", echoStream)
	small := w.listen(t, "node2", mux, little)
	m := w.listen(t, "node1", mux, unicast.Config{})
	_, err := m.Stream(within(t), "node2", "x")
	wantFailure(t, err, unicast.Unknown, unicast.ErrStreamDamaged)
	_, err = small.Stream(within(t), "node1", "x")
	wantFailure(t, err, unicast.Unknown, unicast.ErrStreamDamaged)
	noStreams(t, m, small)
	// Two nodes with equally tiny windows can still use streams.
	w.listen(t, "node3", mux, little)
	s := openStream(t, small, "node3", "x")
	if err := s.Send(within(t), []byte("hello")); err != nil {
		t.Fatal(err)
	}
	if msg, err := s.Recv(within(t)); err != nil || string(msg) != "hello" {
		t.Errorf("got %q, %v; want hello", msg, err)
	}
}

// A handler that has closed its stream keeps its context, and Shutdown waits for it.
func TestHandlerOutlivesItsStream(t *testing.T) {
	simulated(t, func(t *testing.T) {
		w, ended := newWorld(), make(chan error, 1)
		there := w.listen(t, "node2", streaming("s", func(ctx context.Context, s *unicast.Stream) error {
			err := errors.Join(s.CloseWrite(ctx), s.Close())
			time.Sleep(3 * time.Second)
			ended <- errors.Join(err, ctx.Err())
			return nil
		}), unicast.Config{})
		s := openStream(t, w.listen(t, "node1", echo, unicast.Config{}), "node2", "s")
		if err := errors.Join(s.CloseWrite(within(t)), there.Shutdown(within(t)), <-ended); err != nil {
			t.Error(err)
		}
	})
}
