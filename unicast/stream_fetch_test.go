package unicast_test

import (
	"bytes"
	"context"
	"errors"
	"io"
	"strings"
	"testing"
	"time"

	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/unicast"
)

// duringShutdown runs work in a push handler of node2, after node2 has withdrawn and closed its
// endpoints. Both node2 and node3 serve streams with h. It returns the error of Shutdown.
func duringShutdown(t *testing.T, h unicast.StreamHandlerFunc, work func(*world, *unicast.Messenger)) error {
	w, mux, begun := newWorld(), streaming("s", h), make(chan struct{})
	m := w.listen(t, "node2", mux, unicast.Config{StreamWindow: 16 << 10})
	mux.Func("", func(context.Context, unicast.Message) ([]byte, error) {
		close(begun)
		time.Sleep(3 * time.Second)
		if url := w.url("node2", unicast.ServiceRep); url != "" {
			t.Errorf("node2 is still advertised at %s", url)
		}
		work(w, m)
		return nil, nil
	})
	peer := w.listen(t, "node3", mux, unicast.Config{})
	peer.Push(within(t), "node2", "", nil)
	testwait.Receive(t, "the handler runs", begun)
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
	defer cancel()
	err := m.Shutdown(ctx)
	time.Sleep(time.Second)
	if st := peer.Stats().Streams; st.Open != 0 || st.TimedOut != 0 {
		t.Errorf("the peer has streams %+v, want none open or timed out", st)
	}
	return err
}

func echoBytes(ctx context.Context, s *unicast.Stream) error {
	_, err := io.Copy(s.Writer(ctx), s.Reader(ctx))
	return err
}

func TestHandlersOpenStreamsDuringShutdown(t *testing.T) {
	for _, node := range []string{"node3", "node2"} {
		runSimulated(t, "both directions with "+node, func(t *testing.T) {
			if err := duringShutdown(t, echoBytes, func(w *world, m *unicast.Messenger) {
				ctx, sent := t.Context(), bytes.Repeat([]byte("0123456"), 20_000)
				s, err := m.Stream(ctx, node, "s")
				if err != nil {
					t.Error(err)
					return
				}
				time.Sleep(time.Minute) // longer than StreamTimeout
				written := make(chan error)
				go func() {
					_, err := s.Writer(ctx).Write(sent)
					written <- errors.Join(err, s.CloseWrite(ctx))
				}()
				got, err := io.ReadAll(s.Reader(ctx))
				if err = errors.Join(err, <-written); err != nil || !bytes.Equal(got, sent) {
					t.Errorf("got %d of %d bytes back, %v; want an echo", len(got), len(sent), err)
				}
			}); err != nil {
				t.Error(err)
			}
		})
	}
	runSimulated(t, "the peer's handler fails", func(t *testing.T) {
		if err := duringShutdown(t, func(context.Context, *unicast.Stream) error {
			time.Sleep(time.Second)
			return errors.New("no")
		}, func(w *world, m *unicast.Messenger) {
			ctx, cancel := context.WithTimeout(t.Context(), 2*time.Second)
			defer cancel()
			s, err := m.Stream(ctx, "node3", "s")
			if err == nil {
				_, err = s.Recv(ctx)
			}
			if !errors.As(err, new(*unicast.RemoteError)) {
				t.Error(err)
			}
		}); err != nil {
			t.Error(err)
		}
	})
	runSimulated(t, "the last acknowledgement is lost", func(t *testing.T) {
		if err := duringShutdown(t, func(context.Context, *unicast.Stream) error {
			time.Sleep(500 * time.Millisecond)
			return nil
		}, func(w *world, m *unicast.Messenger) {
			s, err := m.Stream(t.Context(), "node3", "s")
			if err != nil || s.CloseWrite(t.Context()) != nil {
				t.Errorf("Stream or CloseWrite failed (Stream error: %v)", err)
			}
			time.Sleep(400 * time.Millisecond)
			w.change("node3", func(p *nodeState) { p.err = errLeft })
			time.Sleep(200 * time.Millisecond)
			w.change("node3", func(p *nodeState) { p.err = nil })
		}); err != nil {
			t.Error(err)
		}
	})
	runSimulated(t, "left open", func(t *testing.T) {
		err := duringShutdown(t, echoBytes, func(w *world, m *unicast.Messenger) {
			openStream(t, m, "node3", "s").Send(t.Context(), []byte("its echo is never read"))
		})
		if err == nil || !strings.Contains(err.Error(), "shutdown: 1 stream unfinished:") {
			t.Errorf("Shutdown = %v, want an error that reports 1 stream unfinished", err)
		}
	})
}

// node1 is behind a NAT: nobody can dial the address that it advertises.
func TestStreamFromNodeThatCannotBeDialed(t *testing.T) {
	simulated(t, func(t *testing.T) {
		w := newWorld()
		there := w.listen(t, "node2", streaming("s", echoBytes), unicast.Config{})
		m := w.listen(t, "node1", echo, unicast.Config{})
		w.change("node1", func(p *nodeState) { p.services[unicast.ServiceRep] = "tcp://127.0.0.9:1" })
		ctx, sent := t.Context(), bytes.Repeat([]byte("0123456"), 30_000)
		s := openStream(t, m, "node2", "s")
		for _, pause := range []time.Duration{0, time.Minute} {
			time.Sleep(pause)
			began, got := time.Now(), make([]byte, len(sent))
			s.Writer(ctx).Write(sent)
			if _, err := io.ReadFull(s.Reader(within(t)), got); err != nil || !bytes.Equal(got, sent) || time.Since(began) > time.Second {
				t.Fatalf("after %v: got error %v, want the echo within 1s", time.Since(began), err)
			}
		}
		if err := s.CloseWrite(within(t)); err != nil {
			t.Error(err)
		}
		if _, err := s.Recv(within(t)); err != io.EOF {
			t.Error(err)
		}
		noStreams(t, m, there)
		if st := there.Stats().Streams; st.Finished != 1 || st.FramesResent != 0 {
			t.Errorf("got %+v, want one finished stream and no resent frames", st)
		}
	})
}
