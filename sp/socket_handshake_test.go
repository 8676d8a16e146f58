package sp_test

import (
	"context"
	"errors"
	"io"
	"net"
	"net/netip"
	"path/filepath"
	"runtime"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"go.nanomsg.org/mangos/v3"

	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/net/underlay"
	"github.com/parley-mesh/parley/internal/testutil/simnet"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/sp"
)

// These tests stop a Puller after its peer has received the SP header and started to send, but before the Puller has
// registered the connection.

// attachDelay is how long the tests hold a connection in that state.
const attachDelay = 100 * time.Millisecond

// A slowWriteNetwork accepts connections whose writes return late, as on a busy machine.
type slowWriteNetwork struct{ underlay.Network }

func (n slowWriteNetwork) Listen(address string) (net.Listener, error) {
	ln, err := n.Network.Listen(address)
	return slowWriteListener{ln}, err
}

type slowWriteListener struct{ net.Listener }

func (l slowWriteListener) Accept() (net.Conn, error) {
	conn, err := l.Listener.Accept()
	return slowWriteConn{conn}, err
}

type slowWriteConn struct{ net.Conn }

func (c slowWriteConn) Write(b []byte) (int, error) {
	defer time.Sleep(attachDelay)
	return c.Conn.Write(b)
}

func (c slowWriteConn) CloseWrite() error { return underlay.CloseWrite(c.Conn) }

func countingPuller(t *testing.T, cfg sp.Config) (*sp.Puller, *atomic.Int32) {
	t.Helper()
	handled := new(atomic.Int32)
	p, err := sp.NewPuller(func(context.Context, sp.Inbound) { handled.Add(1) }, cfg)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = p.Close() })
	return p, handled
}

func TestStoppingListenerServesPeersPastHandshake(t *testing.T) {
	pullers := map[string]func(*testing.T) (*sp.Puller, *atomic.Int32){
		"late write": func(t *testing.T) (*sp.Puller, *atomic.Int32) {
			cfg := quiet(sp.Config{})
			friend.Of(&cfg).Network = slowWriteNetwork{simulation.Load().Process}
			return countingPuller(t, cfg)
		},
		"slow hook": func(t *testing.T) (*sp.Puller, *atomic.Int32) {
			return hookedPuller(t, func(mangos.Pipe) { time.Sleep(attachDelay) })
		},
	}
	stops := map[string]func(*sp.Puller) error{
		"Shutdown": func(p *sp.Puller) error { return p.Shutdown(context.Background()) },
		"Unlisten": func(p *sp.Puller) error { return p.Unlisten(p.URL()) },
	}
	for cause, start := range pullers {
		for name, stop := range stops {
			t.Run(cause+"/"+name, simulated(func(t *testing.T) {
				p, handled := start(t)
				url, err := p.Listen("tcp://127.0.0.1:0")
				if err != nil {
					t.Fatal(err)
				}
				dialRaw(t, url, mangos.ProtoPush).send(frame([]byte("job")))
				err = stop(p)
				time.Sleep(2 * attachDelay)
				if err != nil || handled.Load() != 1 {
					t.Errorf("got %v and %d messages handled, want nil and 1", err, handled.Load())
				}
			}))
		}
	}
}

// unansweredDial returns the peer's end of a connection on which p has sent its header.
func unansweredDial(t *testing.T, p *sp.Puller) (url string, peer *rawConn) {
	t.Helper()
	ln := listenRaw(t)
	if err := p.Dial(ln.url()); err != nil {
		t.Fatal(err)
	}
	conn, err := ln.Accept()
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = conn.Close() })
	if _, err := io.ReadFull(conn, make([]byte, 8)); err != nil {
		t.Fatal(err)
	}
	return ln.url(), &rawConn{conn, t}
}

func TestPullerThatStopsFinishesItsDial(t *testing.T) {
	for name, stop := range map[string]func(p *sp.Puller, url string) error{
		"Shutdown": func(p *sp.Puller, _ string) error { return p.Shutdown(context.Background()) },
		"Hangup":   (*sp.Puller).Hangup,
	} {
		t.Run(name, simulated(func(t *testing.T) {
			p, handled := countingPuller(t, quiet(sp.Config{}))
			url, peer := unansweredDial(t, p)
			stopped := make(chan error, 1)
			go func() { stopped <- stop(p, url) }()
			time.Sleep(attachDelay)
			peer.send(append(greeting(mangos.ProtoPush), frame([]byte("job"))...))
			if err := peer.waitClosed(); err != nil {
				t.Errorf("the Puller did not close gracefully: %v", err)
			}
			_ = peer.Close()
			err := <-stopped
			synctest.Wait()
			if err != nil || handled.Load() != 1 {
				t.Errorf("got %v and %d messages handled, want nil and 1", err, handled.Load())
			}
		}))
	}
}

func TestPullerGivesUpOnAnUnansweredDial(t *testing.T) {
	for name, c := range map[string]struct {
		stop  func(*testing.T, *sp.Puller) error
		takes time.Duration
		want  error
	}{
		"Close":    {func(_ *testing.T, p *sp.Puller) error { return p.Close() }, 0, nil},
		"Shutdown": {func(t *testing.T, p *sp.Puller) error { return p.Shutdown(t.Context()) }, time.Second, nil},
		"deadline": {func(t *testing.T, p *sp.Puller) error { return p.Shutdown(within(t, attachDelay)) }, attachDelay, context.DeadlineExceeded},
	} {
		t.Run(name, simulated(func(t *testing.T) {
			p, _ := countingPuller(t, quiet(sp.Config{}))
			unansweredDial(t, p)
			begun := time.Now()
			err := c.stop(t, p)
			if took := time.Since(begun); !errors.Is(err, c.want) || took.Round(attachDelay) != c.takes {
				t.Errorf("got %v after %v, want %v after %v", err, took, c.want, c.takes)
			}
		}))
	}
}

func hookedPuller(t *testing.T, attaching func(mangos.Pipe)) (*sp.Puller, *atomic.Int32) {
	t.Helper()
	p, handled := countingPuller(t, quiet(sp.Config{}))
	p.Mangos().SetPipeEventHook(func(e mangos.PipeEvent, pipe mangos.Pipe) {
		if e == mangos.PipeEventAttaching {
			attaching(pipe)
		}
	})
	return p, handled
}

func TestPullerReportsPeersBehindAStuckHook(t *testing.T) {
	for limit, want := range map[time.Duration]error{attachDelay: context.DeadlineExceeded, time.Minute: sp.ErrConnectionLost} {
		t.Run(limit.String(), simulated(func(t *testing.T) {
			p, _ := hookedPuller(t, func(mangos.Pipe) { <-t.Context().Done() })
			for range 3 {
				url, err := p.Listen("tcp://127.0.0.1:0")
				must(t, err)
				dialRaw(t, url, mangos.ProtoPush).send(frame([]byte("job")))
			}
			begun := time.Now()
			err := p.Shutdown(within(t, limit))
			if took := time.Since(begun); !errors.Is(err, want) || took != min(limit, time.Second) {
				t.Errorf("got %v after %v, want %v after %v", err, took, want, min(limit, time.Second))
			}
		}))
	}
}

func TestPullerShutdownFinishesHighLatencyDial(t *testing.T) {
	simulate(t, func(t *testing.T) {
		const oneWay = 300 * time.Millisecond
		simulation.Load().network.Add(simnet.Fault{Latency: oneWay, Hits: func(_, _ netip.Addr) bool { return true }})
		cfg := certificates(t)(time.Hour)
		push, err := sp.NewPusher(cfg)
		must(t, err)
		defer push.Close()
		url, err := push.Listen(anyTLSPort)
		must(t, err)
		go func() { _ = push.Send(t.Context(), []byte("job")) }()
		p, handled := countingPuller(t, cfg)
		must(t, p.Dial(url))
		time.Sleep(2*oneWay + attachDelay) // the TLS handshake has just started
		if err := p.Shutdown(t.Context()); err != nil || handled.Load() != 1 {
			t.Errorf("got %v and %d messages handled, want nil and 1", err, handled.Load())
		}
	})
}

func TestPullerAbortsDialToDeadProvider(t *testing.T) {
	simulate(t, func(t *testing.T) {
		p, handled := countingPuller(t, quiet(sp.Config{}))
		ln, dir := listenRaw(t), newDirectory("b")
		dir.set("a", "thing/push", ln.url())
		must(t, p.Follow(dir, "thing"))
		time.Sleep(attachDelay)
		dir.kill("a")
		time.Sleep(attachDelay)
		_, _ = ln.accept(mangos.ProtoPush).Write(frame([]byte("late")))
		time.Sleep(attachDelay)
		if pipes := p.Stats().Pipes; pipes != 0 || handled.Load() != 0 {
			t.Errorf("%d connections, %d messages handled, want 0 and 0", pipes, handled.Load())
		}
	})
}

func TestPullerFinishesAnIPCDial(t *testing.T) {
	if runtime.GOOS != "linux" {
		t.Skip("it needs a unix socket with a long path")
	}
	ln, err := net.Listen("unix", filepath.Join(t.TempDir(), "s"))
	must(t, err)
	defer ln.Close()
	p, _ := countingPuller(t, quiet(sp.Config{}))
	url := "ipc://" + ln.Addr().String()
	must(t, p.Dial(url))
	conn, err := ln.Accept()
	must(t, err)
	defer conn.Close()
	begun := time.Now()
	must(t, p.Hangup(url))
	_ = greetRaw(t, conn, mangos.ProtoPush).waitClosed()
	if p.Stats().Dialed != 1 && (testwait.Timed() || time.Since(begun) < time.Second) {
		t.Error("the connection was closed unread")
	}
}
