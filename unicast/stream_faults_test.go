package unicast_test

import (
	"bytes"
	"context"
	"errors"
	"io"
	"net"
	"strings"
	"testing"
	"time"

	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/parleytest"
	"github.com/parley-mesh/parley/unicast"
)

// A restarted node does not know the streams of its previous instance. A busy stream fails at its next send, and an
// idle one at its next probe.
func TestStreamsOfARestartedNodeAreLost(t *testing.T) {
	simulated(t, func(t *testing.T) {
		w := newWorld()
		mux := streaming("echo", echoStream)
		there := w.listen(t, "node2", mux, unicast.Config{})
		m := w.listen(t, "node1", mux, unicast.Config{StreamTimeout: 2 * time.Second})
		busy, idle := openStream(t, m, "node2", "echo"), openStream(t, m, "node2", "echo")
		if err := busy.Send(within(t), []byte("hello")); err != nil {
			t.Fatal(err)
		}
		if _, err := busy.Recv(within(t)); err != nil {
			t.Fatal(err)
		}
		testwait.For(t, "the received message is acknowledged", func() bool { _, n := busy.Acked(); return n == 5 })
		there.Close()
		w.listen(t, "node2", mux, unicast.Config{})
		if err := busy.Send(within(t), []byte("who are you?")); err != nil && !errors.Is(err, unicast.ErrStreamLost) {
			t.Error(err)
		}
		_, err := busy.Recv(within(t))
		if e := wantStreamFailure(t, err, unicast.ErrStreamLost); e.Messages != 1 || e.Bytes != 5 {
			t.Errorf("got %+v, want 1 message and 5 bytes acknowledged", e)
		}
		_, err = idle.Recv(within(t))
		wantStreamFailure(t, err, unicast.ErrStreamLost)
		if s := openStream(t, m, "node2", "echo"); s.CloseWrite(within(t)) != nil {
			t.Error("a new stream does not work")
		}
		if s := m.Stats().Streams; s.Lost != 2 {
			t.Errorf("got stats %+v, want Lost 2", s)
		}
	})
}

// Both sides abandon a stream whose peer has been silent for StreamTimeout, whether or not they have data to send.
func TestStreamTimeout(t *testing.T) {
	simulated(t, func(t *testing.T) {
		const timeout = 2 * time.Second
		w := newWorld()
		ends := make(chan error, 2)
		there := w.listen(t, "node2", streaming("wait", func(ctx context.Context, s *unicast.Stream) error {
			_, err := s.Recv(ctx)
			if err == nil {
				_, err = s.Recv(ctx)
			}
			ends <- err
			return err
		}), unicast.Config{StreamTimeout: timeout})
		m := w.listen(t, "node1", echo, unicast.Config{StreamTimeout: timeout})
		busy, idle := openStream(t, m, "node2", "wait"), openStream(t, m, "node2", "wait")
		if err := busy.Send(within(t), []byte("one")); err != nil {
			t.Fatal(err)
		}
		// Probes keep idle streams alive.
		frames := func() uint64 { s := m.Stats().Streams; return s.FramesSent + s.FramesReceived }
		asked := frames() + 20 // each side probes a stream at most once per third of the timeout
		testwait.For(t, "the streams are probed", func() bool { return frames() >= asked })
		if s := m.Stats().Streams; s.Open != 2 || s.TimedOut != 0 {
			t.Fatalf("idle streams timed out: %+v", s)
		}
		// The nodes can no longer look each other up, and their connections are closed.
		for _, name := range []string{"node1", "node2"} {
			w.change(name, func(p *nodeState) { p.err = errFailed })
		}
		if err := busy.Send(within(t), []byte("two")); err != nil {
			t.Error(err)
		}
		_, err := busy.Recv(within(t))
		wantStreamFailure(t, err, unicast.ErrStreamTimeout)
		wantStreamFailure(t, idle.CloseWrite(within(t)), unicast.ErrStreamTimeout)
		for range 2 {
			wantStreamFailure(t, testwait.Receive(t, "the remote handler's error", ends), unicast.ErrStreamTimeout)
		}
		noStreams(t, m, there)
	})
}

// A partition shorter than the timeout only delays the stream.
func TestStreamOutlivesItsConnections(t *testing.T) {
	simulated(t, func(t *testing.T) {
		w := newWorld()
		mux := streaming("echo", echoStream)
		w.listen(t, "node2", mux, unicast.Config{})
		m := w.listen(t, "node1", mux, unicast.Config{})
		s := openStream(t, m, "node2", "echo")
		for range 3 {
			for _, name := range []string{"node1", "node2"} {
				w.change(name, func(p *nodeState) { p.err = errFailed }) // closes the existing connections
			}
			if err := s.Send(within(t), []byte("hello")); err != nil {
				t.Fatal(err)
			}
			ctx, cancel := context.WithTimeout(t.Context(), 50*time.Millisecond)
			if _, err := s.Recv(ctx); !errors.Is(err, context.DeadlineExceeded) {
				t.Errorf("Recv during the partition: got %v, want context.DeadlineExceeded", err)
			}
			cancel()
			for _, name := range []string{"node1", "node2"} {
				w.change(name, func(p *nodeState) { p.err = nil })
			}
			if msg, err := s.Recv(within(t)); err != nil || string(msg) != "hello" {
				t.Fatalf("got %q, %v; want hello", msg, err)
			}
		}
		if err := s.CloseWrite(within(t)); err != nil {
			t.Error(err)
		}
		if _, err := s.Recv(within(t)); err != io.EOF {
			t.Error(err)
		}
	})
}

func TestStreamsAndShutdown(t *testing.T) {
	simulated(t, func(t *testing.T) {
		w := newWorld()
		ends := make(chan error, 10)
		mux := streaming("take", func(ctx context.Context, s *unicast.Stream) error {
			_, err := io.Copy(io.Discard, s.Reader(ctx))
			ends <- err
			return err
		})
		there := w.listen(t, "node2", mux, unicast.Config{})
		m := w.listen(t, "node1", mux, unicast.Config{RestartWait: -1})

		// Shutdown waits for an open stream to finish.
		s := openStream(t, m, "node2", "take")
		if err := s.Send(within(t), []byte("hello")); err != nil {
			t.Fatal(err)
		}
		down := make(chan error, 1)
		go func() { down <- there.Shutdown(within(t)) }()
		testwait.For(t, "new streams are rejected", func() bool {
			late, err := m.Stream(within(t), "node2", "take")
			if late != nil {
				late.Reset("")
				<-ends
			}
			return errors.Is(err, unicast.ErrClosing) || errors.Is(err, errNoService)
		})
		if err := s.Send(within(t), []byte("still there?")); err != nil {
			t.Error(err)
		}
		if err := s.CloseWrite(within(t)); err != nil {
			t.Error(err)
		}
		if err := testwait.Receive(t, "Shutdown", down); err != nil {
			t.Error(err)
		}
		if err := testwait.Receive(t, "the handler", ends); err != nil {
			t.Error(err)
		}

		// A stream that does not finish in time is aborted, and Shutdown reports it.
		there = w.listen(t, "node2", mux, unicast.Config{})
		s = openStream(t, m, "node2", "take")
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		err := there.Shutdown(ctx)
		if err == nil || !strings.Contains(err.Error(), "1 stream unfinished") {
			t.Errorf("Shutdown = %v, want an error that reports 1 stream unfinished", err)
		}
		if err := testwait.Receive(t, "the handler", ends); !errors.Is(err, net.ErrClosed) {
			t.Errorf("the handler got %v, want net.ErrClosed", err)
		}
		_, err = s.Recv(within(t))
		wantStreamFailure(t, err, unicast.ErrClosing)

		// Close does not wait.
		there = w.listen(t, "node2", mux, unicast.Config{})
		s = openStream(t, m, "node2", "take")
		m.Close()
		_, err = s.Recv(within(t))
		wantStreamFailure(t, err, unicast.ErrClosed)
		wantStreamFailure(t, s.Send(within(t), nil), unicast.ErrClosed)
		_, err = m.Stream(within(t), "node2", "take")
		wantFailure(t, err, unicast.NotDelivered, unicast.ErrClosed)
		there.Close()
		if err := testwait.Receive(t, "the handler", ends); !errors.Is(err, unicast.ErrClosed) && !errors.Is(err, unicast.ErrClosing) { // depends on which Close it notices first
			t.Errorf("the handler got %v, want ErrClosed or ErrClosing", err)
		}
	})
}

func TestTimedOutOpenLeavesNoStream(t *testing.T) {
	simulated(t, func(t *testing.T) {
		w := newWorld()
		there := w.listen(t, "node2", streaming("x", echoStream), unicast.Config{})
		m := w.listen(t, "node1", echo, unicast.Config{})
		ln, err := listenTCP(t)
		if err != nil {
			t.Fatal(err)
		}
		defer ln.Close()
		w.change("node2", func(p *nodeState) { p.services[unicast.ServiceRep] = "tcp://" + ln.Addr().String() })
		ctx, cancel := context.WithTimeout(t.Context(), 50*time.Millisecond)
		defer cancel()
		_, err = m.Stream(ctx, "node2", "x")
		wantFailure(t, err, unicast.NotDelivered, context.DeadlineExceeded)
		noStreams(t, m, there)
	})
}

func TestStreamThroughRelay(t *testing.T) {
	inCluster(t, func(t *testing.T, c *parleytest.Cluster) {
		m, _, _ := triangle(c, streaming("echo", echoStream))
		c.CutLink("node1", "node2")
		s := openStream(t, m, "node2", "echo")
		body := make([]byte, 300<<10)
		for i := range 5 {
			body[i] = byte(i)
			if err := s.Send(within(t), body); err != nil {
				t.Fatal(err)
			}
			if got, err := s.Recv(within(t)); err != nil || !bytes.Equal(got, body) {
				t.Fatalf("got %d bytes, %v; want an echo", len(got), err)
			}
		}
		if err := s.CloseWrite(within(t)); err != nil {
			t.Error(err)
		}
		if m.Stats().Relay.Sent == 0 {
			t.Error("nothing was relayed")
		}
	})
}

// If an earlier instance may have started to handle a stream, the next instance's refusal gives Unknown, not
// NotDelivered.
func TestStreamRefusedAfterRestartHasUnknownOutcome(t *testing.T) {
	simulated(t, func(t *testing.T) {
		w := newWorld()
		w.listen(t, "node3", echo, unicast.Config{}) // has no stream handler
		url := w.url("node3", unicast.ServiceRep)
		w.fakeReplier(t, "node2", func(wirefmt.Envelope) []byte {
			w.node("node2")
			w.change("node2", func(p *nodeState) { p.services[unicast.ServiceRep] = url })
			return nil
		})
		m := w.listen(t, "node1", echo, unicast.Config{})
		ctx, cancel := context.WithTimeout(t.Context(), 2*time.Second)
		defer cancel()
		_, err := m.Stream(ctx, "node2", "x")
		wantFailure(t, err, unicast.Unknown)
	})
}
