package sp_test

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/parley-mesh/parley/internal/testutil/freeport"
	"github.com/parley-mesh/parley/internal/testutil/simnet"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/sp"
)

// dials lists the two dial functions, which must behave identically.
var dials = map[string]func(context.Context, string, sp.Config) error{
	"requester": func(ctx context.Context, url string, cfg sp.Config) error {
		r, err := sp.DialRequestConn(ctx, url, quiet(cfg))
		if err == nil {
			_ = r.Close()
		}
		return err
	},
	"pusher": func(ctx context.Context, url string, cfg sp.Config) error {
		p, err := sp.DialPushConn(ctx, url, quiet(cfg))
		if err == nil {
			_ = p.Close()
		}
		return err
	},
}

func TestDialErrors(t *testing.T) {
	free := freeport.Addr(t)
	nobody := "tcp://" + free
	pull := newPuller(t, func(context.Context, sp.Inbound) {}, sp.Config{})
	rep := newReplier(t, echo, sp.Config{})
	wrong := map[string]string{"requester": pull.URL(), "pusher": rep.URL()}

	for name, dial := range dials {
		t.Run(name, func(t *testing.T) {
			err := dial(within(t, soon), nobody, sp.Config{})
			if !errors.Is(err, syscall.ECONNREFUSED) || strings.Count(err.Error(), free) != 1 {
				t.Errorf("no listener: got %v, want ECONNREFUSED with the address once", err)
			}
			if r, ok := err.(interface{ Reason() string }); !ok || r.Reason() != "connect: connection refused" {
				t.Errorf("got %v, want an error whose Reason is \"connect: connection refused\"", err)
			}
			err = dial(within(t, soon), "quic://127.0.0.1:1", sp.Config{})
			if _, ok := errors.AsType[*sp.URLError](err); !ok {
				t.Errorf("bad scheme: got %v, want a URLError", err)
			}
			err = dial(within(t, soon), wrong[name], sp.Config{})
			if !errors.Is(err, sp.ErrHandshake) {
				t.Errorf("wrong protocol: got %v, want ErrHandshake", err)
			}
			err = dial(within(t, soon), "tcp://name.invalid:1", sp.Config{})
			if _, ok := errors.AsType[*net.DNSError](err); !ok {
				t.Errorf("unknown host: got %v, want a DNSError", err)
			}
			cancelled, cancel := context.WithCancel(context.Background())
			cancel()
			err = dial(cancelled, rep.URL(), sp.Config{})
			if !errors.Is(err, context.Canceled) {
				t.Errorf("cancelled context: got %v, want context.Canceled", err)
			}
		})
	}
	testwait.For(t, "both listeners count a failed handshake", func() bool {
		return pull.Stats().HandshakeFailed == 1 && rep.Stats().HandshakeFailed == 1
	})
}

// The peer accepts the connection but sends nothing, like a suspended process.
func TestDialMutePeer(t *testing.T) {
	t.Parallel()
	mute := listenRaw(t)
	for name, dial := range dials {
		t.Run(name+"/deadline", func(t *testing.T) {
			ctx := within(t, 50*time.Millisecond)
			err := dial(ctx, mute.url(), sp.Config{HandshakeTimeout: time.Hour})
			if !errors.Is(err, context.DeadlineExceeded) {
				t.Errorf("dial = %v, want DeadlineExceeded", err)
			}
		})
		t.Run(name+"/cancelled", func(t *testing.T) {
			why := errors.New("node2 left")
			ctx, cancel := context.WithCancelCause(context.Background())
			time.AfterFunc(20*time.Millisecond, func() { cancel(why) })
			if err := dial(ctx, mute.url(), sp.Config{HandshakeTimeout: time.Hour}); !errors.Is(err, why) {
				t.Errorf("dial = %v, want the context's cause", err)
			}
		})
		t.Run(name+"/timeout", func(t *testing.T) {
			err := dial(context.Background(), mute.url(), sp.Config{HandshakeTimeout: 50 * time.Millisecond})
			if !errors.Is(err, sp.ErrHandshake) || errors.Is(err, context.DeadlineExceeded) {
				t.Errorf("dial = %v, want ErrHandshake without DeadlineExceeded", err)
			}
		})
	}
}

// The network drops every packet.
func TestDialBlackHole(t *testing.T) {
	for name, dial := range dials {
		t.Run(name, simulated(func(t *testing.T) {
			simulation.Load().network.Add(simnet.Fault{Cut: true, Hits: func(_, _ netip.Addr) bool { return true }})
			began := time.Now()
			err := dial(within(t, time.Second), "tcp://127.0.0.2:1", quiet(sp.Config{}))
			if !errors.Is(err, context.DeadlineExceeded) || time.Since(began) != time.Second {
				t.Errorf("dial returned after %v with %v, want 1s and DeadlineExceeded", time.Since(began), err)
			}
		}))
	}
}

func TestDialHostNameAndIPv6(t *testing.T) {
	for _, c := range []struct{ listen, host string }{
		{"tcp://127.0.0.1:0", "localhost"},
		{"tcp://[::1]:0", "[::1]"},
		{"tcp://*:0", "127.0.0.1"},
	} {
		r, err := sp.ListenReplier(c.listen, echo, quiet(sp.Config{}))
		if err != nil {
			if strings.Contains(c.listen, "::1") {
				t.Logf("no IPv6 here: %v", err)
				continue
			}
			t.Fatal(err)
		}
		url := r.URL()
		if !strings.HasPrefix(url, "tcp://") || strings.HasSuffix(url, ":0") {
			t.Errorf("%s: URL = %s, want tcp:// and a nonzero port", c.listen, url)
		}
		q := newRequester(t, "tcp://"+c.host+url[strings.LastIndex(url, ":"):], sp.Config{})
		if reply, err := q.Request(within(t, soon), []byte("hi")); string(reply) != "hi" || err != nil {
			t.Errorf("%s: got %q, %v, want \"hi\"", c.host, reply, err)
		}
		_ = q.Close()
		_ = r.Close()
	}
}

func TestListenErrors(t *testing.T) {
	r := newReplier(t, echo, sp.Config{})
	_, err := sp.ListenPuller(r.URL(), func(context.Context, sp.Inbound) {}, quiet(sp.Config{}))
	if !errors.Is(err, syscall.EADDRINUSE) || !strings.Contains(err.Error(), r.URL()) {
		t.Errorf("port in use: got %v, want EADDRINUSE with the URL", err)
	}
	_, err = sp.ListenReplier("tcp://192.0.2.1:0", echo, quiet(sp.Config{}))
	if !errors.Is(err, syscall.EADDRNOTAVAIL) {
		t.Errorf("non-local address: got %v, want EADDRNOTAVAIL", err)
	}
	_, err = sp.ListenReplier("tcp://127.0.0.1", echo, quiet(sp.Config{}))
	if _, ok := errors.AsType[*sp.URLError](err); !ok {
		t.Errorf("no port: got %v, want a URLError", err)
	}
}
