package sp_test

import (
	"context"
	"errors"
	"io"
	"net"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/sp"
)

// Requests accepted before Shutdown are answered, even if the client keeps sending.
func TestReplierShutdownFlushes(t *testing.T) {
	const asked = 20
	release := make(chan struct{})
	rep := newReplier(t, func(_ context.Context, in sp.Inbound) []byte {
		<-release
		return append(in.Body, make([]byte, 200<<10)...)
	}, sp.Config{})
	c := dialRaw(t, rep.URL(), protoReq)
	for i := range uint32(asked) {
		c.send(request(i, "x"))
	}
	testwait.For(t, "all are being handled", func() bool { return rep.Stats().Handling == asked })
	var wg sync.WaitGroup
	wg.Go(func() {
		if err := rep.Shutdown(within(t, soon)); err != nil {
			t.Error(err)
		}
	})
	testwait.For(t, "it accepts no more connections", func() bool {
		c, err := net.Dial("tcp", strings.TrimPrefix(rep.URL(), "tcp://"))
		if err == nil {
			_ = c.Close()
		}
		return err != nil
	})
	stop := make(chan struct{})
	asking := make(chan struct{})
	tooLate := strings.Repeat("too late", 32<<10) // large, so that data is always in transit
	go func() {
		defer close(asking)
		for i := uint32(1000); ; i++ {
			select {
			case <-stop:
				return
			default:
			}
			if _, err := c.Write(request(i, tooLate)); err != nil {
				return
			}
		}
	}()
	testwait.For(t, "it takes no more requests", func() bool { return rep.Stats().Dropped > 0 })
	close(release)
	for i := range asked {
		if reply, err := c.recv(); err != nil || len(reply) != 4+1+200<<10 {
			t.Fatalf("reply %d: got %d bytes, %v, want the complete reply", i, len(reply), err)
		}
	}
	if _, err := c.recv(); !errors.Is(err, io.EOF) {
		t.Errorf("after the last reply: got %v, want EOF", err)
	}
	close(stop)
	<-asking
	_ = c.Close()
	wg.Wait()
	if st := rep.Stats(); st.Handling != 0 || st.Pipes != 0 || st.RepliesLost != 0 {
		t.Errorf("stats = %+v, want Handling, Pipes and RepliesLost 0", st)
	}
	if err := rep.Shutdown(within(t, soon)); err != nil {
		t.Errorf("second Shutdown = %v, want nil", err)
	}
}

func TestReplierShutdownTimesOut(t *testing.T) {
	simulate(t, func(t *testing.T) {
		release := make(chan struct{})
		rep := newReplier(t, func(_ context.Context, in sp.Inbound) []byte {
			<-release // ignores its context
			return in.Body
		}, sp.Config{})
		c := dialRaw(t, rep.URL(), protoReq)
		c.send(append(request(1, "x"), request(2, "x")...))
		testwait.For(t, "both are being handled", func() bool { return rep.Stats().Handling == 2 })
		err := rep.Shutdown(within(t, 30*time.Millisecond))
		if !errors.Is(err, context.DeadlineExceeded) || !strings.Contains(err.Error(), "2 messages") {
			t.Errorf("Shutdown = %v, want DeadlineExceeded that mentions 2 messages", err)
		}
		if _, err := c.recv(); err == nil {
			t.Error("the connection is still open")
		}
		close(release)
		_ = rep.Close()
		if st := rep.Stats(); st.Handling != 0 || st.RepliesLost != 2 {
			t.Errorf("stats = %+v, want Handling 0 and RepliesLost 2", st)
		}
	})
}

func TestReplierConcurrentClose(t *testing.T) {
	rep := newReplier(t, func(ctx context.Context, in sp.Inbound) []byte {
		<-ctx.Done()
		return nil
	}, sp.Config{})
	reqs := make([]*sp.RequestConn, 5)
	var wg sync.WaitGroup
	for i := range reqs {
		reqs[i] = newRequester(t, rep.URL(), sp.Config{})
		wg.Go(func() {
			if _, err := reqs[i].Request(within(t, soon), nil); !errors.Is(err, sp.ErrConnectionLost) {
				t.Errorf("Request = %v, want ErrConnectionLost", err)
			}
		})
	}
	mute := dialTCP(t, rep.URL()) // in the handshake
	testwait.For(t, "five requests and one handshake are pending", func() bool { st := rep.Stats(); return st.Handling == 5 && st.Pending == 1 })
	for range 4 {
		wg.Go(func() {
			if err := rep.Close(); err != nil {
				t.Error(err)
			}
			if st := rep.Stats(); st.Handling != 0 || st.Pipes != 0 || st.Pending != 0 {
				t.Errorf("stats after Close = %+v, want Handling, Pipes and Pending 0", st)
			}
		})
	}
	wg.Wait()
	if err := (&rawConn{mute, t}).waitClosed(); err != nil && !strings.Contains(err.Error(), "reset") {
		t.Errorf("pending handshake: got %v, want a close or a reset", err)
	}
}
