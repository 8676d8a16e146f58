package sp_test

import (
	"context"
	"crypto/tls"
	"fmt"
	"sync/atomic"
	"testing"

	"go.nanomsg.org/mangos/v3"

	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/sp"
)

// hookEvents installs a pipe event hook that calls act. The returned function waits for the next event and checks its
// kind.
func hookEvents(t *testing.T, s mangos.Socket, act mangos.PipeEventHook) func(mangos.PipeEvent) mangos.Pipe {
	type event struct {
		kind mangos.PipeEvent
		pipe mangos.Pipe
	}
	events := make(chan event, 16)
	s.SetPipeEventHook(func(e mangos.PipeEvent, p mangos.Pipe) {
		if act != nil {
			act(e, p)
		}
		events <- event{e, p}
	})
	return func(want mangos.PipeEvent) mangos.Pipe {
		t.Helper()
		got := testwait.Receive(t, "a pipe event", events)
		if got.kind != want {
			t.Fatalf("event %d, want %d", got.kind, want)
		}
		return got.pipe
	}
}

func TestPipeEventHook(t *testing.T) {
	t.Run("tcp", func(t *testing.T) {
		rep := newReplier(t, echo, sp.Config{})
		next := hookEvents(t, rep.Mangos(), nil)
		c := dialRaw(t, rep.URL(), protoReq)
		p := next(mangos.PipeEventAttaching)
		remote, _ := p.GetOption(mangos.OptionRemoteAddr)
		if fmt.Sprint(remote) != c.LocalAddr().String() || p.Address() != rep.URL() || p.Listener().Address() != rep.URL() {
			t.Errorf("pipe from %v to %s, want from %v to %s", remote, p.Address(), c.LocalAddr(), rep.URL())
		}
		must(t, c.Close())
		if next(mangos.PipeEventAttached) != p || next(mangos.PipeEventDetached) != p {
			t.Error("the events name different pipes")
		}
	})
	t.Run("tls", func(t *testing.T) {
		ca := newAuthority(t)
		rep := newTLSReplier(t, echo, sp.Config{TLS: ca.mutual("server")})
		next := hookEvents(t, rep.Mangos(), nil)
		c := newRequester(t, rep.URL(), sp.Config{TLS: ca.mutual("client")})
		state, err := next(mangos.PipeEventAttaching).GetOption(mangos.OptionTLSConnState)
		must(t, err)
		if len(state.(tls.ConnectionState).PeerCertificates) == 0 {
			t.Error("the TLS state has no peer certificate")
		}
		must(t, next(mangos.PipeEventAttached).Close())
		next(mangos.PipeEventDetached)
		testwait.Receive(t, "the end of the connection", c.Done())
	})
	t.Run("reject", func(t *testing.T) {
		var handled atomic.Int32
		rep := newReplier(t, func(_ context.Context, in sp.Inbound) []byte { handled.Add(1); return in.Body }, sp.Config{MaxPipes: 1})
		var rejected atomic.Bool
		sent := make(chan struct{})
		next := hookEvents(t, rep.Mangos(), func(_ mangos.PipeEvent, p mangos.Pipe) {
			if !rejected.Swap(true) {
				<-sent
				_ = p.Close()
			}
		})
		dialRaw(t, rep.URL(), protoReq).send(request(1, "rejected"))
		close(sent)
		next(mangos.PipeEventAttaching)
		_, err := newRequester(t, rep.URL(), sp.Config{}).Request(t.Context(), []byte("admitted"))
		must(t, err, rep.Close())
		next(mangos.PipeEventAttaching)
		next(mangos.PipeEventAttached)
		next(mangos.PipeEventDetached)
		if n := handled.Load(); n != 1 {
			t.Errorf("%d requests handled, want 1", n)
		}
	})
	t.Run("earlier connection", func(t *testing.T) {
		rep := newReplier(t, echo, sp.Config{})
		c := dialRaw(t, rep.URL(), protoReq)
		testwait.For(t, "the connection", func() bool { return len(rep.Peers()) == 1 })
		next := hookEvents(t, rep.Mangos(), nil)
		must(t, c.Close())
		next(mangos.PipeEventDetached)
	})
	t.Run("hook closes the socket", func(t *testing.T) {
		rep := newReplier(t, echo, sp.Config{})
		next := hookEvents(t, rep.Mangos(), func(mangos.PipeEvent, mangos.Pipe) { _ = rep.Close() })
		dialRaw(t, rep.URL(), protoReq)
		next(mangos.PipeEventAttaching)
	})
	t.Run("inproc", func(t *testing.T) {
		rep := listenReplierAt(t, "inproc://"+t.Name(), echo, sp.Config{})
		next := hookEvents(t, rep.Mangos(), nil)
		newRequester(t, rep.URL(), sp.Config{})
		next(mangos.PipeEventAttaching)
		must(t, next(mangos.PipeEventAttached).Close())
		next(mangos.PipeEventDetached)
	})
}
