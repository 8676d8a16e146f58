package netconn_test

import (
	"bytes"
	"context"
	"io"
	"net"
	"net/http"
	"testing"
	"time"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/internal/testutil/conntest"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/netconn"
	"github.com/parley-mesh/parley/parleytest"
	"github.com/parley-mesh/parley/unicast"
)

func TestIdleConnectionsDoNotBlockShutdown(t *testing.T) {
	eachPath(t, func(t *testing.T, c *parleytest.Cluster, a, b *parley.Node) {
		near, far := connect(t, a, b)
		back, _ := connect(t, b, a)
		wantTransfer(t, near, far)
		wantTransfer(t, far, near)
		ln := listen(t, b, "other")
		time.Sleep(time.Second)
		c.Cut("a") // so that b gets no acknowledgment when it closes the connections

		within(t, 10*time.Millisecond, func() { must(t, b.Net.Shutdown(context.Background())) })
		_, err := ln.Accept()
		wantError(t, err, netconn.ErrClosed)
		wantError(t, readError(far), net.ErrClosed)
		wantError(t, readError(back), netconn.ErrClosed)
		_, err = b.Listen("late")
		wantError(t, err, netconn.ErrClosed)
		wantRefused(t, b, "a", "test", netconn.ErrClosed)
	})
}

func TestShutdownDeliversWrittenBytes(t *testing.T) {
	simulate(t, func(t *testing.T, c *parleytest.Cluster) {
		a, b := start(c, "a"), start(c, "b")
		closed, closedPeer := connect(t, a, b)
		open, openPeer := connect(t, a, b)
		data := conntest.Pattern(2 << 20)
		inClosed, inOpen := fill(t, closed, data), fill(t, open, data)
		closed.Close()
		result := make(chan error)
		go func() { result <- shutdown(a, time.Minute) }()

		if got, err := readWhileWriting(closedPeer, 100*time.Millisecond); err != io.EOF || !bytes.Equal(got, data[:inClosed]) {
			t.Errorf("read %d of %d bytes, then %v", len(got), inClosed, err)
		}
		got, err := readWhileWriting(openPeer, 100*time.Millisecond)
		if !bytes.Equal(got, data[:inOpen]) {
			t.Errorf("read %d of %d bytes, then %v", len(got), inOpen, err)
		}
		wantError(t, err, netconn.ErrLost) // not io.EOF, because the application never closed this connection
		must(t, <-result)
	})
}

func TestShutdownReportsUndeliveredBytes(t *testing.T) {
	simulate(t, func(t *testing.T, c *parleytest.Cluster) {
		a := start(c, "a")
		near, _ := connect(t, a, start(c, "b"))
		fill(t, near, make([]byte, 2<<20))
		within(t, 4*time.Second, func() {
			wantError(t, shutdown(a, 4*time.Second), context.DeadlineExceeded, "have not received all bytes", `"test" with b`)
		})
	})
}

func TestHandlerDialsDuringShutdown(t *testing.T) {
	simulateSecured(t, func(t *testing.T, c *parleytest.Cluster) {
		a := start(c, "a")
		serveEcho(t, a, "echo")
		var b *parley.Node
		b = c.Start(parley.Config{Name: "b", Handler: unicast.HandlerFunc(func(ctx context.Context, _ unicast.Message) ([]byte, error) {
			time.Sleep(2 * time.Second)
			_, err := b.Dial(ctx, "a", "echo")
			return nil, err
		})})
		serveEcho(t, b, "echo")
		sent, stopped := make(chan error), make(chan error)
		go func() { sent <- a.Mail.Send(t.Context(), "b", "work", nil) }()
		time.Sleep(time.Second)
		go func() { stopped <- shutdown(b, time.Minute) }()
		wantRefused(t, a, "b", "echo", netconn.ErrClosing)
		must(t, <-sent)
		must(t, <-stopped)
	})
}

func TestServerStoppedInRunFinishesItsRequests(t *testing.T) {
	simulate(t, func(t *testing.T, c *parleytest.Cluster) {
		a, b := start(c, "a"), start(c, "b")
		ln := listen(t, b, "http")
		server := &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			time.Sleep(2 * time.Second)
			io.WriteString(w, "done")
		})}
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		result := make(chan error)
		go func() {
			result <- b.Run(ctx, func(ctx context.Context) error {
				go server.Serve(ln)
				<-ctx.Done()
				return server.Shutdown(context.Background())
			})
		}()
		if got := get(t, a.HTTPClient(), "http://b/"); got != "done" {
			t.Errorf("got %q, want done", got)
		}
		must(t, <-result)
	})
}

func TestCloseUnblocksAllCallsImmediately(t *testing.T) {
	simulate(t, func(t *testing.T, c *parleytest.Cluster) {
		a, b, _ := start(c, "a"), start(c, "b"), start(c, "silent")
		near, _ := connect(t, a, b)
		lingering, _ := connect(t, a, b)
		fill(t, lingering, make([]byte, 2<<20))
		lingering.Close()
		ln := listen(t, a, "http")
		c.Cut("silent")
		calls := []func() error{
			func() error { return readError(near) },
			func() error { _, err := near.Write(make([]byte, 2<<20)); return err },
			func() error { _, err := ln.Accept(); return err },
			func() error { _, err := a.Dial(t.Context(), "silent", "http"); return err },
		}
		results := make(chan error)
		for _, call := range calls {
			go func() { results <- call() }()
		}
		time.Sleep(time.Second)
		within(t, 0, func() {
			must(t, a.Close())
			for range calls {
				wantError(t, <-results, netconn.ErrClosed)
			}
		})
		if s := a.Net.Stats(); s.Outgoing+s.Listeners != 0 {
			t.Errorf("got %+v, want no outgoing connections or listeners", s)
		}
	})
}

func TestDialReturnsErrClosedWhenLowerLayerFailsFirst(t *testing.T) {
	simulate(t, func(t *testing.T, c *parleytest.Cluster) {
		a, _ := start(c, "a"), start(c, "silent")
		a.Net.WithholdStopFromDials()
		c.Cut("silent")
		result := make(chan error, 1)
		go func() {
			_, err := a.Dial(t.Context(), "silent", "http")
			result <- err
		}()
		time.Sleep(time.Second)
		must(t, a.Close())
		wantError(t, <-result, netconn.ErrClosed)
	})
}

func TestShutdownDeliversOnEachPath(t *testing.T) {
	eachPath(t, func(t *testing.T, _ *parleytest.Cluster, a, b *parley.Node) {
		near, far := connect(t, a, b)
		data := conntest.Pattern(8 << 20)
		written := fill(t, near, data)
		near.Close()
		result := make(chan error)
		go func() { result <- shutdown(a, 10*time.Minute) }()
		if got, err := readWhileWriting(far, 10*time.Millisecond); err != io.EOF || !bytes.Equal(got, data[:written]) {
			t.Errorf("read %d of %d bytes, then %v", len(got), written, err)
		}
		far.Close()
		must(t, <-result)
	})
}

func TestShutdownReportsAbandonedBytes(t *testing.T) {
	for name, vanishes := range map[string]bool{"the peer is not reading": false, "the peer vanishes": true} {
		t.Run(name, func(t *testing.T) {
			simulate(t, func(t *testing.T, c *parleytest.Cluster) {
				a := start(c, "a")
				near, _ := connect(t, a, start(c, "b"))
				fill(t, near, make([]byte, 2<<20))
				if vanishes {
					c.Cut("b")
				}
				wantError(t, a.Net.Shutdown(context.Background()), nil, "have not received all bytes", `"test" with b`)
				if s := a.Net.Stats(); s.Abandoned != 1 {
					t.Errorf("got %+v, want 1 abandoned connection", s)
				}
			})
		})
	}
}

// Shutdown may be called with a context that is already done, because other components used up the grace period. Idle
// connections have no undelivered data, so Shutdown must still succeed.
func TestShutdownWithExpiredContextIgnoresIdleConnections(t *testing.T) {
	simulate(t, func(t *testing.T, c *parleytest.Cluster) {
		a, b := start(c, "a"), start(c, "b")
		for range 10 {
			connect(t, a, b)
		}
		time.Sleep(time.Second)
		ctx, cancel := context.WithCancel(t.Context())
		cancel()
		must(t, a.Net.Shutdown(ctx))
	})
}

func TestShutdownCancelsDialsImmediately(t *testing.T) {
	simulate(t, func(t *testing.T, c *parleytest.Cluster) {
		a, b := start(c, "a"), start(c, "b")
		must(t, start(c, "silent").Enter("api"))
		c.Converge()
		undelivered, _ := connect(t, a, b)
		fill(t, undelivered, make([]byte, 2<<20))
		c.Cut("silent")
		targets := []string{"silent", "@api"}
		dialed, stopped := make(chan error, len(targets)), make(chan error, 1)
		for _, target := range targets {
			go func() {
				_, err := a.Dial(t.Context(), target, "http")
				dialed <- err
			}()
		}
		time.Sleep(time.Second)
		go func() { stopped <- shutdown(a, 8*time.Second) }()
		within(t, 100*time.Millisecond, func() {
			for range targets {
				wantError(t, <-dialed, netconn.ErrClosed)
			}
		})
		<-stopped
	})
}

// A client that has called CloseWrite after its request is still waiting for the response, so Shutdown must wait to
// deliver it.
func TestShutdownWaitsForHalfClosedPeer(t *testing.T) {
	testwait.Heavy(t)
	check := func(t *testing.T, a, b *parley.Node) {
		near, far := connect(t, a, b)
		must(t, far.CloseWrite())
		fill(t, near, make([]byte, 32<<20))
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		wantError(t, a.Net.Shutdown(ctx), context.DeadlineExceeded, "have not received all bytes")
	}
	simulate(t, func(t *testing.T, c *parleytest.Cluster) { check(t, start(c, "a"), start(c, "b")) })
	t.Run("loopback", func(t *testing.T) { onLoopback(t, check) })
}

func TestShutdownReturnsWhenHalfClosedPeerIsDone(t *testing.T) {
	testwait.Heavy(t)
	ends := map[string]func(t *testing.T, peer net.Conn, written int){
		"peer reads everything": func(t *testing.T, peer net.Conn, written int) {
			if n, err := io.Copy(io.Discard, peer); err != nil || int(n) != written {
				t.Errorf("read %d of %d bytes, then %v", n, written, err)
			}
		},
		"peer closes": func(t *testing.T, peer net.Conn, _ int) { must(t, peer.Close()) },
	}
	for name, end := range ends {
		check := func(t *testing.T, a, b *parley.Node) {
			near, far := connect(t, a, b)
			must(t, far.CloseWrite())
			written := fill(t, near, make([]byte, 32<<20))
			must(t, near.Close())
			result := make(chan error, 1)
			go func() { result <- a.Net.Shutdown(context.Background()) }()
			end(t, far, written)
			must(t, <-result)
		}
		t.Run(name, func(t *testing.T) {
			eachPath(t, func(t *testing.T, _ *parleytest.Cluster, a, b *parley.Node) { check(t, a, b) })
			t.Run("loopback", func(t *testing.T) { onLoopback(t, check) })
		})
	}
}
