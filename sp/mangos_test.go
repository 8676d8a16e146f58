package sp_test

import (
	"context"
	"testing"
	"time"

	"go.nanomsg.org/mangos/v3"
	"go.nanomsg.org/mangos/v3/protocol/pull"
	"go.nanomsg.org/mangos/v3/protocol/push"
	"go.nanomsg.org/mangos/v3/protocol/rep"
	"go.nanomsg.org/mangos/v3/protocol/req"
	"go.nanomsg.org/mangos/v3/transport"
	"go.nanomsg.org/mangos/v3/transport/tcp"

	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/sp"
)

// stock opens a stock mangos socket with deadlines.
func stock(t *testing.T, open func() (mangos.Socket, error)) mangos.Socket {
	t.Helper()
	s, err := open()
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = s.Close() })
	for _, o := range []string{mangos.OptionRecvDeadline, mangos.OptionSendDeadline} {
		_ = s.SetOption(o, soon)
	}
	return s
}

// attached returns a channel that receives a value for each pipe that s attaches. A peer can finish its handshake
// earlier, and misses broadcasts until its pipe is attached.
func attached(s mangos.Socket) <-chan struct{} {
	taken := make(chan struct{}, 64)
	s.SetPipeEventHook(func(e mangos.PipeEvent, _ mangos.Pipe) {
		if e == mangos.PipeEventAttached {
			taken <- struct{}{}
		}
	})
	return taken
}

func listenStock(t *testing.T, s mangos.Socket) string {
	t.Helper()
	l, err := s.NewListener(anyPort, nil)
	if err != nil {
		t.Fatal(err)
	}
	if err := l.Listen(); err != nil {
		t.Fatal(err)
	}
	return l.Address()
}

// Importing this package leaves mangos' tcp transport in place, and the two interoperate.
func TestStockMangos(t *testing.T) {
	got := make(chan string, 1)
	ourRep := newReplier(t, echo, sp.Config{})
	ourPull := newPuller(t, func(_ context.Context, in sp.Inbound) { got <- string(in.Body) }, sp.Config{})
	if transport.GetTransport("tcp") != tcp.Transport {
		t.Fatal("mangos' tcp transport was replaced")
	}

	q := stock(t, req.NewSocket)
	if err := q.Dial(ourRep.URL()); err != nil {
		t.Fatal(err)
	}
	for _, body := range []string{"", "hello", string(make([]byte, 1<<19))} {
		if err := q.Send([]byte(body)); err != nil {
			t.Fatal(err)
		}
		if b, err := q.Recv(); err != nil || string(b) != body {
			t.Errorf("stock REQ of %d bytes: %d back, %v", len(body), len(b), err)
		}
	}
	p := stock(t, push.NewSocket)
	if err := p.Dial(ourPull.URL()); err != nil {
		t.Fatal(err)
	}
	if err := p.Send([]byte("pushed")); err != nil {
		t.Fatal(err)
	}
	if b := <-got; b != "pushed" {
		t.Errorf("stock PUSH: got %q, want \"pushed\"", b)
	}

	theirRep := stock(t, rep.NewSocket)
	ourReq := newRequester(t, listenStock(t, theirRep), sp.Config{})
	done := make(chan struct{})
	go func() {
		defer close(done)
		b, err := theirRep.Recv()
		if err == nil {
			err = theirRep.Send(append([]byte("re: "), b...))
		}
		if err != nil {
			t.Error(err)
		}
	}()
	if b, err := ourReq.Request(within(t, soon), []byte("x")); err != nil || string(b) != "re: x" {
		t.Errorf("stock REP: got %q, %v, want \"re: x\"", b, err)
	}
	<-done
	theirPull := stock(t, pull.NewSocket)
	ourPush := newPusher(t, listenStock(t, theirPull), sp.Config{})
	if err := ourPush.Send(within(t, soon), []byte("y")); err != nil {
		t.Fatal(err)
	}
	if b, err := theirPull.Recv(); err != nil || string(b) != "y" {
		t.Errorf("stock PULL: got %q, %v, want \"y\"", b, err)
	}
	if err := ourPush.Shutdown(within(t, soon)); err != nil {
		t.Errorf("stock PULL: Shutdown: %v", err)
	}

	// Two stock sockets still work together. The test waits for the message, because closing during a handshake is a
	// data race in mangos' tcp.
	a, b := stock(t, push.NewSocket), stock(t, pull.NewSocket)
	if err := a.Dial(listenStock(t, b)); err != nil {
		t.Fatal(err)
	}
	if err := a.Send([]byte("z")); err != nil {
		t.Error(err)
	}
	if z, err := b.Recv(); err != nil || string(z) != "z" {
		t.Errorf("mangos to mangos: got %q, %v, want \"z\"", z, err)
	}
}

// A Replier tolerates a stock REQ socket that resends requests or disconnects.
func TestStockMangosReconnects(t *testing.T) {
	r := newReplier(t, echo, sp.Config{})
	for range 20 {
		q := stock(t, req.NewSocket)
		_ = q.SetOption(mangos.OptionRetryTime, time.Millisecond)
		if err := q.Dial(r.URL()); err != nil {
			t.Fatal(err)
		}
		_ = q.Send([]byte("x"))
		_, _ = q.Recv()
		_ = q.Close()
	}
	testwait.For(t, "all have gone", func() bool { st := r.Stats(); return st.Pipes == 0 && st.Handling == 0 })
}
